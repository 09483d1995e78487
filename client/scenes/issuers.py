"""Real issuers of tokens on loopback: Keycloak with the realm `acme`, and Kubernetes."""

import os
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
import urllib3

from cluster import BIN, run, until

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "quipu/issuers"
KEYCLOAK = "26.7.3"
KUBERNETES = "1.34.3"
PASSWORD = "correct horse"
SECRET = "of-the-service"
TOKEN_SECONDS = 20

MAPPERS = [
    {
        "name": "audience",
        "protocol": "openid-connect",
        "protocolMapper": "oidc-audience-mapper",
        "config": {"included.custom.audience": "quipu-api", "access.token.claim": "true"},
    },
    {
        "name": "groups",
        "protocol": "openid-connect",
        "protocolMapper": "oidc-group-membership-mapper",
        "config": {"claim.name": "groups", "full.path": "true", "access.token.claim": "true"},
    },
]


def cached(name, fill):
    """The folder of that name, which gets it only once `fill` has ended."""
    if not (CACHE / name).exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        draft = Path(tempfile.mkdtemp(dir=CACHE)) / name
        fill(draft)
        draft.rename(CACHE / name)
        draft.parent.rmdir()
    return CACHE / name


def from_maven(folder, *artifacts):
    for artifact in artifacts:
        copy = ["dependency:copy", f"-Dartifact={artifact}", f"-DoutputDirectory={folder}"]
        run("mvn", "--batch-mode", "--ignore-transitive-repositories", *copy, cwd=CACHE)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


@contextmanager
def running(command, log, **options):
    with log.open("a") as output:
        options |= {"stdout": output, "stderr": output, "start_new_session": True}
        process = subprocess.Popen(list(map(str, command)), **options)
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def await_server(http, url, process, log, **options):
    def answers():
        assert process.poll() is None, log.read_text()[-4000:]
        with suppress(urllib3.exceptions.HTTPError):
            return http.request("GET", url, **options).status == 200

    until(answers, 240)


class Keycloak(ExitStack):
    """`ann` is in the group `shop`, `bob` in `support`, and the client `billing` in `services`."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.port = folder, free_port()
        self.base = f"http://127.0.0.1:{self.port}"
        self.url = f"{self.base}/realms/acme"
        self.token_url = f"{self.url}/protocol/openid-connect/token"
        self.http = urllib3.PoolManager(retries=False, timeout=120)

    def start(self):
        def install(folder):
            from_maven(folder, f"org.keycloak:keycloak-quarkus-dist:{KEYCLOAK}:tar.gz")
            [archive] = folder.iterdir()
            run("tar", "-xf", archive, "--strip-components=1", cwd=folder)
            archive.unlink()
            run(folder / "bin/kc.sh", "build", "--db=dev-file")

        home = shutil.copytree(cached(f"keycloak-{KEYCLOAK}", install), self.folder / "keycloak")
        flags = ["--optimized", "--cache=local", "--http-enabled=true", "--http-host=127.0.0.1"]
        flags += [f"--http-port={self.port}", f"--hostname={self.base}"]
        flags += ["--bootstrap-admin-username=admin", "--bootstrap-admin-password=admin"]
        # It lives for minutes.
        java = {"JAVA_OPTS_APPEND": "-XX:TieredStopAtLevel=1"}
        log, command = self.folder / "keycloak.log", [home / "bin/kc.sh", "start", *flags]
        self.process = self.enter_context(running(command, log, env=os.environ | java))
        await_server(self.http, f"{self.base}/realms/master", self.process, log)
        self.admin("POST", "", realm())

    def admin(self, method, path, body=None):
        login = {"client_id": "admin-cli", "username": "admin", "password": "admin"}
        token = self.grant("password", self.token_url.replace("acme", "master"), **login)
        headers = {"Authorization": f"Bearer {token}"}
        url = f"{self.base}/admin/realms{path}"
        response = self.http.request(method, url, json=body, headers=headers)
        assert response.status < 300, response.data
        return response.json() if response.data else None

    def grant(self, kind, url=None, **form):
        form["grant_type"] = kind
        response = self.http.request_encode_body(
            "POST", url or self.token_url, form, encode_multipart=False
        )
        return response.json()["access_token"]

    def token(self, client="billing"):
        return self.grant("client_credentials", client_id=client, client_secret=SECRET)

    def add_service(self, name, mappers=MAPPERS, attributes=None):
        self.admin("POST", "/acme/clients", service(name, mappers, attributes))

    def rotate_key(self, name):
        key = {"providerId": "rsa-generated", "providerType": "org.keycloak.keys.KeyProvider"}
        count = len(self.admin("GET", "/acme/keys")["keys"])
        key |= {"name": name, "config": {"priority": [str(1000 + count)]}}
        self.admin("POST", "/acme/components", key)

    def allow_console(self, url):
        [client] = self.admin("GET", "/acme/clients?clientId=quipu")
        client |= {"redirectUris": [f"{url}/"], "webOrigins": [url]}
        self.admin("PUT", f"/acme/clients/{client['id']}", client)

    @contextmanager
    def stopped(self):
        """It takes connections and never answers, which is harder on a caller than a refusal."""
        os.killpg(self.process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.killpg(self.process.pid, signal.SIGCONT)


def service(name, mappers=MAPPERS, attributes=None):
    client = {"clientId": name, "secret": SECRET, "serviceAccountsEnabled": True}
    return client | {"protocolMappers": mappers, "attributes": attributes or {}}


def realm():
    def person(name, group):
        profile = {"email": f"{name}@acme.example", "firstName": name, "lastName": "Example"}
        credentials = [{"type": "password", "value": PASSWORD}]
        return profile | {"username": name, "groups": [group], "credentials": credentials}

    attributes = {
        "pkce.code.challenge.method": "S256",
        "oauth2.device.authorization.grant.enabled": "true",
        "post.logout.redirect.uris": "+",
    }
    public = {"clientId": "quipu", "publicClient": True, "attributes": attributes}
    account = {"username": "service-account-billing", "serviceAccountClientId": "billing"}
    users = [person("ann", "shop"), person("bob", "support"), account | {"groups": ["services"]}]
    return {
        "realm": "acme",
        "enabled": True,
        "accessTokenLifespan": TOKEN_SECONDS,
        "oauth2DevicePollingInterval": 1,
        "revokeRefreshToken": True,
        "groups": [{"name": name} for name in ["shop", "support", "services"]],
        "users": [user | {"enabled": True} for user in users],
        "clients": [public | {"protocolMappers": MAPPERS}, service("billing")],
    }


class Kubernetes(ExitStack):
    """An API server without workers. It gives its keys only to a service account."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.port = folder, free_port()
        self.url, self.authority = f"https://127.0.0.1:{self.port}", folder / "tls/authority.pem"

    def start(self):
        def install(folder):
            packages = [f"kubernetes-server={KUBERNETES}", "etcd"]
            run("micromamba", "create", "-q", "-y", "-c", "conda-forge", "-p", folder, *packages)

        if not shutil.which("micromamba"):
            pytest.skip("Kubernetes comes by micromamba, which is not installed")
        programs, log = cached(f"kubernetes-{KUBERNETES}", install) / "bin", self.folder / "log"
        run(BIN / "quipu", "certificate", "tls", "api", "--node-at", "127.0.0.1", cwd=self.folder)
        run("openssl", "genrsa", "-out", "signing.key", "2048", cwd=self.folder)
        (self.folder / "tokens.csv").write_text("admin,admin,1,system:masters\n")
        etcd, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        flags = [f"--{key}-client-urls={etcd}" for key in ["listen", "advertise"]]
        command = [programs / "etcd", *flags, f"--listen-peer-urls={peer}"]
        self.enter_context(running(command, log, cwd=self.folder))
        flags = f"""--etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={self.port}
            --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --authorization-mode=RBAC
            --tls-cert-file=tls/api.pem --tls-private-key-file=tls/api.key
            --token-auth-file=tokens.csv --service-account-issuer={self.url}
            --service-account-key-file=signing.key --service-account-signing-key-file=signing.key
            --service-cluster-ip-range=10.96.0.0/24"""
        command = [programs / "kube-apiserver", *flags.split()]
        server = self.enter_context(running(command, log, cwd=self.folder))
        trust = ssl.create_default_context(cafile=self.authority)
        login = {"Authorization": "Bearer admin"}
        self.http = urllib3.PoolManager(headers=login, ssl_context=trust, retries=False, timeout=60)
        await_server(self.http, f"{self.url}/readyz", server, log)

    def token(self, namespace, account, *audiences):
        def post(path, body):
            return self.http.request(
                "POST", f"{self.url}/api/v1/namespaces{path}", json=body
            ).json()

        post("", {"metadata": {"name": namespace}})
        post(f"/{namespace}/serviceaccounts", {"metadata": {"name": account}})
        request = {"spec": {"audiences": audiences}}
        return post(f"/{namespace}/serviceaccounts/{account}/token", request)["status"]["token"]
