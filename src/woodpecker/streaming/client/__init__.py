"""What users of the streaming service hold."""

import sys

# A pickle names the module that had its class at the time. The parent package has all public classes.
for _former in ("queue_state", "redrive", "standing", "subscription_admin", "worker"):
    sys.modules[f"{__name__}.{_former}"] = sys.modules["woodpecker.streaming"]
