"""Signs the tokens for a login to Amazon MSK with IAM, through AWS's own signer."""

import logging
import os
import re

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.security.tokens import Token
from woodpecker.errors import InvalidRequest, Unavailable

# A signature is valid for 15 minutes, but the temporary keys behind it may expire sooner.
LIFETIME_S = 60
_REGION = re.compile(r"\.kafka(?:-serverless)?\.([a-z0-9-]+)\.amazonaws\.com(?:\.cn)?\.?\Z")
_BUSY = ("Throttling", "ServiceUnavailable", "InternalFailure")


@dataclass(frozen=True, slots=True, kw_only=True)
class MskSigner:
    """Signs with the keys of a profile or a role, or else with those that AWS's SDK finds."""

    profile: str = ""
    role_arn: str = ""
    session_name: str = ""

    def issue(self, host: str, now_s: float) -> Token:
        """Sign a token for the broker's region."""
        try:
            from aws_msk_iam_sasl_signer import MSKAuthTokenProvider
            from botocore import exceptions
        except ImportError as error:
            raise InvalidRequest(
                f"a login with IAM needs an extra: pip install 'woodpecker-wal[msk]' ({error})"
            ) from error
        # At lower levels, the SDK logs session tokens and signatures.
        logging.getLogger("botocore").setLevel(logging.WARNING)
        region, failure = region_of(host), "cannot sign the login to MSK"
        try:
            if self.role_arn:
                names = [self.session_name] if self.session_name else []
                text, _ = MSKAuthTokenProvider.generate_auth_token_from_role_arn(
                    region, self.role_arn, *names
                )
            elif self.profile:
                text, _ = MSKAuthTokenProvider.generate_auth_token_from_profile(
                    region, self.profile
                )
            else:
                text, _ = MSKAuthTokenProvider.generate_auth_token(region)
        except AttributeError, ValueError, exceptions.NoCredentialsError:
            # The signer does not check whether the SDK has found any keys.
            raise InvalidRequest(
                f"{failure}, because there are no AWS credentials: set AWS_ACCESS_KEY_ID and "
                "AWS_SECRET_ACCESS_KEY, name a profile, or give this machine a role"
            ) from None
        except (exceptions.ConnectionError, exceptions.HTTPClientError) as error:
            raise Unavailable(f"{failure}: {error}") from None
        except exceptions.ClientError as error:
            code = error.response.get("Error", {}).get("Code", "")
            kind = Unavailable if code in _BUSY else InvalidRequest
            raise kind(f"{failure}: AWS answered {error.operation_name} with {code}") from None
        except exceptions.CredentialRetrievalError:
            # Its text holds the output of the program that should have printed the keys.
            raise InvalidRequest(f"{failure}: the provider of the AWS credentials failed") from None
        except exceptions.BotoCoreError as error:
            raise InvalidRequest(f"{failure}: {error}") from None
        return Token(text, LIFETIME_S)


def region_of(host: str) -> str:
    """Return the region in a broker's name, or else that of the environment."""
    if found := _REGION.search(host.lower()):
        return found[1]
    if region := os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION"):
        return region
    raise InvalidRequest(f"the name {host} does not tell the region of MSK: set AWS_REGION")
