"""Runs the named deployment scenarios, each in a temporary directory. OZONE_PROGRAM names the program to test."""

import os
import sys
import tempfile
from pathlib import Path

from backups import backup_and_restore, backup_of_three_managers, backup_schedule
from capture import capture
from configuration import declarations, development_cluster
from disks import disks, nodes
from expiry import expiry
from lifecycle import lifecycle
from logs import default_audit_files, json_logs
from migration import migration
from recovery import lost_quorum, rebuild_scm, rebuild_with_new_root, restore_and_release, restore_older_scm
from restarts import restarts
from servers import bootstrap_secret, expired_host, first_put, init_and_join, shared_secret, standalone
from site_pki import site_pki
from typed_grpc import typed_followers, typed_services, typed_services_without_certificates
from unprivileged import WORK

WHOLE_HOSTS = (first_put, init_and_join, standalone, bootstrap_secret, expired_host, shared_secret)
SEPARATE_ROLES = (lifecycle, migration, site_pki, restarts, expiry, capture)
BACKUPS = (backup_and_restore, backup_schedule, backup_of_three_managers)
SCENARIOS = {scenario.__name__: scenario for scenario in WHOLE_HOSTS + SEPARATE_ROLES + BACKUPS}
SCENARIOS |= {scenario.__name__: scenario for scenario in (declarations, development_cluster)}
SCENARIOS |= {scenario.__name__: scenario for scenario in (disks, nodes)}
SCENARIOS |= {scenario.__name__: scenario for scenario in (typed_services, typed_services_without_certificates)}
SCENARIOS |= {scenario.__name__: scenario for scenario in (typed_followers, json_logs, default_audit_files)}
RECOVERIES = (lost_quorum, rebuild_scm, rebuild_with_new_root, restore_older_scm, restore_and_release)
SCENARIOS |= {scenario.__name__: scenario for scenario in RECOVERIES}

if __name__ == "__main__":
    os.environ |= {"AWS_EC2_METADATA_DISABLED": "true", "AWS_CONFIG_FILE": os.devnull}
    for name in sys.argv[1:]:
        with tempfile.TemporaryDirectory(dir=WORK) as root:
            SCENARIOS[name](Path(root))
        print(f"{name}: passed")
