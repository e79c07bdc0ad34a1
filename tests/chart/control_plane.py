"""etcd, the API server, its controllers and the scheduler, in the tests' own network namespace."""

import secrets
import subprocess
from pathlib import Path

from api import Api, Object, Refused, until

ETCD = 2379
API = 6443
# The address of the `kubernetes` Service.
API_HOST = "10.96.0.1"

# Those that a StatefulSet, its Services, claims and hooks need. Without the node controller, nodes stay ready.
CONTROLLERS = (
    "statefulset-controller,endpointslice-controller,serviceaccount-controller,persistentvolume-binder-controller,"
    "disruption-controller,garbage-collector-controller,namespace-controller,job-controller,"
    "root-ca-certificate-publisher-controller"
)

KUBECONFIG = """\
apiVersion: v1
kind: Config
clusters: [{{name: c, cluster: {{server: "https://127.0.0.1:{port}", certificate-authority: {authority}}}}}]
users: [{{name: u, user: {{token: {token}}}}}]
contexts: [{{name: x, context: {{cluster: c, user: u}}}}]
current-context: x
"""


class ControlPlane:
    def __init__(self, programs: Path, folder: Path) -> None:
        self._programs, self._folder = programs, folder
        self._processes: list[subprocess.Popen[bytes]] = []
        self._token = secrets.token_hex(16)
        self.kubeconfig = folder / "kubeconfig"

    def start(self) -> Api:
        folder = self._folder
        (folder / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        key = folder / "accounts.key"
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True, timeout=60)
        self._run(
            "etcd",
            f"--data-dir={folder}/etcd",
            f"--listen-client-urls=http://127.0.0.1:{ETCD}",
            "--unsafe-no-fsync",
            f"--advertise-client-urls=http://127.0.0.1:{ETCD}",
            "--listen-peer-urls=http://127.0.0.1:0",
        )
        self._run(
            "kube-apiserver",
            f"--etcd-servers=http://127.0.0.1:{ETCD}",
            "--bind-address=0.0.0.0",
            "--advertise-address=127.0.0.1",
            f"--secure-port={API}",
            f"--cert-dir={folder}/certificates",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-cluster-ip-range=10.96.0.0/16",
            f"--token-auth-file={folder}/tokens.csv",
            "--authorization-mode=RBAC",
            "--endpoint-reconciler-type=none",
            # On by default since Kubernetes 1.35.
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        authority = folder / "certificates/apiserver.crt"
        until("the API server's certificate", authority.exists)
        self.kubeconfig.write_text(KUBECONFIG.format(port=API, authority=authority, token=self._token))
        api = Api(API, self._token, authority)
        until("the API server", lambda: _is_ready(api))
        client = f"--kubeconfig={self.kubeconfig}"
        self._run(
            "kube-controller-manager",
            client,
            f"--controllers={CONTROLLERS}",
            "--leader-elect=false",
            f"--service-account-private-key-file={key}",
            f"--root-ca-file={authority}",
            "--use-service-account-credentials",
            # The binder retries at this interval if a volume appears while it handles the claim.
            "--pvclaimbinder-sync-period=1s",
            "--kube-api-qps=200",
            "--kube-api-burst=400",
        )
        self._run("kube-scheduler", client, "--leader-elect=false")
        return api

    def stop(self) -> None:
        for process in reversed(self._processes):
            process.kill()
            process.wait()

    def _run(self, program: str, *arguments: str) -> None:
        log = (self._folder / f"{program}.log").open("wb")
        command = [str(self._programs / program), *arguments]
        self._processes.append(subprocess.Popen(command, stdout=log, stderr=log, cwd=self._folder))


def _is_ready(api: Api) -> bool:
    try:
        api.call("GET", "/readyz")
        return True
    except OSError, Refused:
        return False


def add_nodes(api: Api, count: int) -> None:
    """Machines in three zones. They run nothing but what the proof's kubelet runs."""
    for number in range(count):
        name = f"host-{number}"
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": f"zone-{number % 3}"}
        labels["example.com/rack"] = f"rack-{number % 3}"
        resources = {"cpu": "16", "memory": "64Gi", "pods": "50"}
        node: Object = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}}
        api.create("Node", "", node)
        ready = {"type": "Ready", "status": "True", "reason": "Proof", "message": "it is always well"}
        status = {"capacity": resources, "allocatable": resources, "conditions": [ready]}
        api.patch("Node", "", name, {"status": status}, "/status")
        # A new node gets a taint that the controller of nodes would take away.
        api.patch("Node", "", name, {"spec": {"taints": None}})
