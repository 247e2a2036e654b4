"""What users of the streaming service hold."""

import sys

# A pickle names the module that had its class at the time. The parent package has all public classes.
sys.modules[f"{__name__}.standing"] = sys.modules["woodpecker.streaming"]
