# The members that the Prometheus of compose.yaml scrapes.
- targets: ["member-1:7400", "member-2:7400", "member-3:7400"]
