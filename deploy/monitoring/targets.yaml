# The --http address of each member. Prometheus notices changes to this file without a restart.
- targets:
    - 127.0.0.1:7302
