"""kcat, kafka-python, Kafka's Java client and grpcurl log in to a secure node by each mechanism
that they have, and are refused with a wrong secret. Java also changes rules and passwords, and
obeys a quota.

    python3 scripts/clients/logins.py target/release

The argument is the folder of quipud and quipu. Prints a line for each client. The exit code is 0 if
all worked, 1 if not, and 77 if some software can't be had and the rest worked.
"""

from __future__ import annotations

import base64
import json
import os
import re
import secrets
import signal
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Callable, Iterator, NamedTuple

# BEFORE the imports below: they would leave compiled files in the source.
sys.dont_write_bytecode = True

from clients import CLIENTS
from packages import PROGRAMS, Installed, cached, compile_program
from processes import Failed, free_ports, is_free, last_lines, run
from software import need

GRPCURL = "1.9.3"

SKIPPED = 77

# For one process of a client. They give up earlier themselves, and then say why.
CLIENT_SECONDS = 120

# The programs know this topic too.
TOPIC = "logins"
USER = "ada"

PASSWORDS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
TOKEN = "OAUTHBEARER"
CERTIFICATE = "certificate"
MECHANISMS = [*PASSWORDS, TOKEN, CERTIFICATE]

# What a client has to say when it is refused. Any other failure would prove nothing.
WRONG_SECRET = "the login failed"
NO_RULE = "TopicAuthorizationException|PermissionDenied"

# With a wrong certificate a client may only see its connection end, so the audit has to say why.
UNTRUSTED = f"the certificate of .*CN={USER}.* is not trusted"
AUDIT_SECONDS = 10

# Bytes in a second, and for how long the producer has records at that rate.
QUOTA = 100_000
QUOTA_SECONDS = 3


class Login(NamedTuple):
    mechanism: str
    user: str
    #: A password, a token, or the path of a certificate and its key without their endings.
    secret: str
    #: Only the Java program looks at it.
    tls: str = "TLSv1.3"
    #: How long Java and grpcurl try to connect. The others end at their first error.
    seconds: int = 20


#: Logs in and writes a record with this value. It fails with what the client said.
Write = Callable[[Login, str], object]


class Node:
    """A secure cluster of one node, with a topic and a user who may write to it."""

    def __init__(self, binaries: Path, folder: Path):
        self.folder = folder
        self._quipu = binaries.resolve() / "quipu"
        self._cluster = folder / "cluster"
        self.authority = self._cluster / "tls" / "authority.pem"

    def start(self) -> None:
        # Metrics are served 100 ports above.
        port = next(port for port in free_ports(20) if is_free(port + 100))
        self.quipu("cluster", "up", "--secure", "-n", 1, "--base-port", port)
        [status] = self.rows("cluster", "status")
        self.grpc, self.kafka = status["address"], status["kafka_address"]
        self.quipu("topic", "create", TOPIC, "--partitions", 1)
        password = self.add_user(USER, "producer", f"topic:{TOPIC}").secret
        token = self.quipu("token", "add", USER).strip()
        authorities = [self.authority.parent, self.folder / "other-authority"]
        for authority in authorities:
            self.quipu("certificate", authority, USER)
        #: For each mechanism the right one and a wrong one.
        self.secrets = {
            **{mechanism: [password, spoiled(password)] for mechanism in PASSWORDS},
            TOKEN: [token, spoiled(token)],
            CERTIFICATE: [str(authority / USER) for authority in authorities],
        }

    def stop(self) -> None:
        if (self._cluster / "cluster.json").exists():
            self.quipu("cluster", "down")

    def quipu(self, *words: object) -> str:
        # What is set for another cluster on this machine is not for this one.
        kept = {name: value for name, value in os.environ.items() if not name.startswith("QUIPU")}
        return run([self._quipu, *words, "--dir", self._cluster], env=kept)

    def rows(self, *words: object) -> list[dict]:
        return [json.loads(line) for line in self.quipu(*words, "--output", "json").splitlines()]

    def add_user(self, name: str, *rule: str) -> Login:
        file = self.folder / "password"
        file.write_text(secrets.token_hex(12))
        self.quipu("user", "add", name, "--new-password-file", file)
        if rule:
            self.quipu("acl", "add", name, *rule)
        return Login("PLAIN", name, file.read_text())

    def values(self) -> list[str]:
        return self.quipu("read", TOPIC, "--format", r"%s\n").splitlines()


def main() -> int:
    if len(sys.argv) != 2:
        print(__doc__.strip(), file=sys.stderr)
        return 2
    # So that the node is stopped then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    checks = [
        ("kcat", install, check_kcat),
        ("confluent-kafka", install, partial(check_python, "confluent-kafka", [TOKEN])),
        ("kafka-python", install, partial(check_python, "kafka-python", MECHANISMS)),
        ("grpcurl", install_grpcurl, check_grpcurl),
        ("kafka-clients", install_java, check_java),
    ]
    with tempfile.TemporaryDirectory(prefix="quipu-logins-") as folder:
        node = Node(Path(sys.argv[1]), Path(folder))
        try:
            node.start()
            codes = [take(node, *check) for check in checks]
        except Failed as error:
            print(f"Logins: failed: {error}")
            return 1
        finally:
            node.stop()
    return 1 if 1 in codes else max(codes)


def take(node: Node, name: str, fetch: Callable, check: Callable) -> int:
    """Checks one client, prints its line, and gives its exit code."""
    try:
        client = fetch(name)
    except Failed as error:
        print(f"Logins of {name}: skipped: {error}", flush=True)
        return SKIPPED
    try:
        print(f"Logins of {name}: {check(node, client)}", flush=True)
    except Failed as error:
        print(f"Logins of {name}: failed: {error}", flush=True)
        return 1
    return 0


def install(name: str) -> Installed:
    [client] = [client for client in CLIENTS if client.name == name]
    return client.install(client.version)


def install_java(name: str) -> Installed:
    client, source = install(name), PROGRAMS / "Logins.java"
    jars = client.folder / "*"
    build = lambda to: compile_program([need("javac"), "-cp", jars, "-d", to, source], to)
    folder = cached(f"logins-{client.folder.name}", build, [source])
    *java, paths = client.runs
    return Installed([*java, f"{folder}{os.pathsep}{paths}", source.stem])


def install_grpcurl(name: str) -> Installed:
    def fill(folder: Path) -> None:
        create = [need("micromamba"), "create", "--yes", "--quiet", "--channel", "conda-forge"]
        run([*create, "--prefix", folder, f"{name}={GRPCURL}"])

    return Installed([cached(f"{name}-{GRPCURL}", fill) / "bin" / name])


def check_logins(node: Node, write: Write, mechanisms: list[str]) -> str:
    """The topic gets a record by each right secret, and none by a wrong one."""
    before = len(node.values())
    for mechanism in mechanisms:
        check_login(node, write, mechanism)
    same("the new records", node.values()[before:], mechanisms)
    return f"{', '.join(mechanisms)} worked"


def check_login(node: Node, write: Write, mechanism: str) -> object:
    """Gives the answer to the right secret. The wrong one has to be refused."""
    right, wrong = (Login(mechanism, USER, secret) for secret in node.secrets[mechanism])
    try:
        answer = write(right, mechanism)
    except Failed as error:
        raise Failed(f"{mechanism}: {error}") from None
    if mechanism == CERTIFICATE:
        check_untrusted(node, write, wrong)
    else:
        refused(write, wrong, WRONG_SECRET)
    return answer


def check_untrusted(node: Node, write: Write, login: Login) -> None:
    """Short tries, repeated because on a busy machine one may end before its handshake."""
    noted = lambda: len(re.findall(UNTRUSTED, node.quipu("read", "_audit")))
    before, deadline = noted(), time.monotonic() + AUDIT_SECONDS
    while time.monotonic() < deadline:
        refused(write, login._replace(seconds=1), reason="")
        if noted() > before:
            return
    raise Failed("the audit does not name the certificate of another authority")


def check_kcat(node: Node, client: Installed) -> str:
    def write(login: Login, value: str) -> None:
        settings = [f"ssl.ca.location={node.authority}", "message.timeout.ms=20000"]
        if login.mechanism == CERTIFICATE:
            settings += ["security.protocol=SSL", f"ssl.key.location={login.secret}.key"]
            settings += [f"ssl.certificate.location={login.secret}.pem"]
        else:
            settings += ["security.protocol=SASL_SSL", f"sasl.mechanism={login.mechanism}"]
            settings += [f"sasl.username={login.user}", f"sasl.password={login.secret}"]
        file = node.folder / "kcat.conf"
        file.write_text("".join(f"{setting}\n" for setting in settings))
        command = [client.variables["KCAT"], "-F", file, "-b", node.kafka, "-P", "-t", TOPIC]
        call(command, f"{value}\n", client.environment)

    worked = check_logins(node, write, [*PASSWORDS, CERTIFICATE])
    return f"{worked}; it can't be given a token, so confluent-kafka tries {TOKEN} for librdkafka"


def check_python(name: str, mechanisms: list[str], node: Node, client: Installed) -> str:
    def write(login: Login, value: str) -> None:
        command = [*client.runs, PROGRAMS / "log_in.py", name, node.kafka, node.authority]
        call([*command, login.mechanism, login.user, value], login.secret, client.environment)

    return check_logins(node, write, mechanisms)


def check_grpcurl(node: Node, client: Installed) -> str:
    """It reads, because an append needs an encoded batch."""

    def read(login: Login, _value: str = "") -> list[str]:
        command, header = [*client.command, "-cacert", node.authority], ""
        if login.mechanism == CERTIFICATE:
            command += ["-cert", f"{login.secret}.pem", "-key", f"{login.secret}.key"]
        else:
            pair = base64.b64encode(f"{login.user}:{login.secret}".encode()).decode()
            header = f"Bearer {login.secret}" if login.mechanism == TOKEN else f"Basic {pair}"
            command += ["-expand-headers", "-H", "authorization: ${LOGIN}"]
        request = json.dumps({"fetch": {"topic": "news"}, "filter": "true"})
        command += ["-connect-timeout", str(login.seconds), "-d", "@"]
        command += [node.grpc, "quipu.v1.Events/Select"]
        answer = json.loads(call(command, request, {**client.environment, "LOGIN": header}))
        return [base64.b64decode(event["value"]).decode() for event in answer.get("events", [])]

    node.quipu("topic", "create", "news")
    (node.folder / "news").write_text("hello\n")
    node.quipu("append", "news", "--file", node.folder / "news")
    node.quipu("acl", "add", USER, "read", "topic:news")
    for mechanism in ["PLAIN", TOKEN, CERTIFICATE]:
        same(f"the records read by {mechanism}", check_login(node, read, mechanism), ["hello"])
    refused(read, node.add_user("without-rules"), NO_RULE)
    return "Basic, Bearer, certificate worked"


def check_java(node: Node, client: Installed) -> str:
    with java(node, client) as ask:
        write = lambda login, value: ask(login, "write", value)
        worked = check_logins(node, write, MECHANISMS)
        old = lambda login, value: write(login._replace(tls="TLSv1.2"), value)
        check_logins(node, old, ["SCRAM-SHA-512", CERTIFICATE])
        admin = partial(ask, node.add_user("chief", "admin"))
        check_rules(node, admin, write)
        check_passwords(node, admin, write)
        return f"{worked}; so did TLS 1.2, ACLs, SCRAM credentials and {check_quota(node, ask)}"


def check_rules(node: Node, admin: Callable, write: Write) -> None:
    """Kafka's ACLs are the rules of `quipu acl`, in both directions."""
    bob = node.add_user("bob")
    refused(write, bob, NO_RULE)
    admin("allow", "bob")
    rule = dict(effect="allow", user="bob", operation="write", resource=f"topic:{TOPIC}", host="*")
    same("bob's rules", node.rows("acl", "ls", "bob"), [rule])
    write(bob, "allowed")
    node.quipu("acl", "add", "bob", "read", "group:billing*", "--deny")
    both = f"ALLOW WRITE TOPIC LITERAL {TOPIC}, DENY READ GROUP PREFIXED billing"
    same("the described ACLs", admin("acls", "bob"), both)
    same("the deleted ACLs", admin("delete-acls", "bob"), both)
    same("bob's rules", node.rows("acl", "ls", "bob"), [])
    refused(write, bob, NO_RULE)


def check_passwords(node: Node, admin: Callable, write: Write) -> None:
    """Kafka's SCRAM credentials are the passwords of `quipu user`, in both directions."""
    same("the credentials", admin("passwords", USER), "SCRAM-SHA-256 4096, SCRAM-SHA-512 4096")
    cleo = Login("SCRAM-SHA-512", "cleo", secrets.token_hex(12))
    logins = [cleo, cleo._replace(mechanism="PLAIN")]
    admin("set-password", "cleo", cleo.secret)
    same("cleo's credentials", admin("passwords", "cleo"), "SCRAM-SHA-512 8192")
    listed = {row["user"]: row["passwords"] for row in node.rows("user", "ls")}
    same("cleo's passwords", listed.get("cleo"), [cleo.mechanism])
    node.quipu("acl", "add", "cleo", "producer", f"topic:{TOPIC}")
    for login in logins:
        write(login, "by a new password")
    admin("delete-password", "cleo")
    for login in logins:
        refused(write, login, WRONG_SECRET)


def check_quota(node: Node, ask: Callable) -> str:
    """A producer over its quota is slowed and told so, and no request fails."""
    dan, count = node.add_user("dan", "producer", f"topic:{TOPIC}"), 300
    node.quipu("quota", "set", "user:dan", "--bytes-in", QUOTA)
    before = len(node.values())
    answer = ask(dan, "flood", count, QUOTA * QUOTA_SECONDS // count)
    seconds, throttle_ms, errors, retries = map(float, answer.split())
    same("the errors and retries under a quota", [errors, retries], [0, 0])
    same("the records under a quota", len(node.values()) - before, count)
    seen = f"{QUOTA_SECONDS} s of it took {seconds:.1f} s, throttle time up to {throttle_ms:.0f} ms"
    # The first records are a burst, and nobody waits after the last ones.
    if not (throttle_ms > 0 and seconds > QUOTA_SECONDS - 1):
        raise Failed(f"the quota did not hold: {seen}")
    return f"a quota ({seen})"


@contextmanager
def java(node: Node, client: Installed) -> Iterator[Callable]:
    """One JVM for all questions, because it starts slowly. Logins.java has their words."""

    def ask(login: Login, *words: object) -> str:
        print(*login, *words, sep="\t", file=process.stdin, flush=True)
        outcome, _, answer = process.stdout.readline().strip().partition(" ")
        if outcome != "ok":
            reason = answer or f"no answer\n{last_lines(log.read_text(errors='replace'))}"
            raise Failed(f"{words[0]} as {login.user} over {login.tls}: {reason}")
        return answer

    command, log = [*client.command, node.kafka, node.authority], node.folder / "java.log"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with open(log, "wb") as errors, subprocess.Popen(command, stderr=errors, **pipes) as process:
        limit = threading.Timer(CLIENT_SECONDS, process.kill)
        try:
            limit.start()
            yield ask
        finally:
            limit.cancel()
            process.kill()


def call(command: list, stdin: str, environment: dict[str, str]) -> str:
    """What a client prints. It fails with all that the client said."""
    options = {"input": stdin, "env": environment, "timeout": CLIENT_SECONDS}
    try:
        ended = subprocess.run(command, capture_output=True, text=True, **options)
    except subprocess.TimeoutExpired:
        raise Failed(f"took more than {CLIENT_SECONDS} s") from None
    if ended.returncode != 0:
        raise Failed(f"ended with {ended.returncode}\n{ended.stdout}{ended.stderr}")
    return ended.stdout


def refused(write: Write, login: Login, reason: str) -> None:
    who = f"{login.user} by {login.mechanism}"
    try:
        write(login, "refused")
    except Failed as error:
        if not re.search(reason, str(error)):
            raise Failed(f"{who} failed, but not with `{reason}`: {error}") from None
    else:
        raise Failed(f"{who} was served instead of refused")


def same(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failed(f"{what} are {found!r} instead of {wanted!r}")


def spoiled(secret: str) -> str:
    """With another last letter, so a token keeps its id and its form."""
    return secret[:-1] + ("E" if secret.endswith("A") else "A")


if __name__ == "__main__":
    sys.exit(main())
