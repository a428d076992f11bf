"""The programs that some tests need, and their installation."""

import functools
from dataclasses import dataclass

from . import process


@dataclass(frozen=True)
class Tool:
    """`install` is a shell command. `tests` matches the start of the names of the end-to-end tests that need it."""

    name: str
    install: str
    tests: str = ""


SHELLCHECK = Tool("ShellCheck", "require shellcheck shellcheck")
ACTIONLINT = Tool("actionlint", "scripts/program.sh actionlint")
GO = Tool("Go", "require_go", "linearizability::")
NPM = Tool("Node.js", "require_node", "console_pages::")
BROWSER = Tool("Chromium", "install_browser")
JDK = Tool(
    "a JDK and Maven",
    "require_jdk",
    "docs::|encryption::|hadoop::|hadoop_metadata::|hadoop_writers::|tokens::|(kerberos|webhdfs_security)::hadoop",
)
CLIENTS = Tool("boto3 and the AWS CLI", "install_for_clients && scripts/clients.sh")

END_TO_END = (
    GO,
    NPM,
    JDK,
    Tool("Python clients", "scripts/clients.sh daily/quick.txt", "client_workloads::|filesystem::|notifications::"),
    Tool("Schemathesis", "scripts/clients.sh console/requirements.txt", "console_api::schemathesis"),
    Tool("MIT Kerberos", "scripts/program.sh krb5kdc", "kerberos::|webhdfs_security::|users::login"),
)


@functools.cache
def install(tool: Tool) -> str | None:
    """Installs a tool unless it is present. If that fails, returns the reason."""
    code, output = process.run(["bash", "-c", f". scripts/install.sh && {{ {tool.install}; }} >/dev/null"])
    return None if code == 0 else f"failed to install {tool.name}: {''.join(output.strip().splitlines()[-1:])}"
