"""The root credentials that the tests give to the servers."""

import secrets

from harness.s3 import key_pair

ACCESS_KEY, SECRET_KEY = "root-test", secrets.token_hex(16)
ROOT_KEYS = key_pair(ACCESS_KEY, SECRET_KEY)
ROOT_VARIABLES = {"OZONE_ROOT_ACCESS_KEY": ACCESS_KEY, "OZONE_ROOT_SECRET_KEY": SECRET_KEY}
