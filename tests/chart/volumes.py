"""What a pod mounts, as folders of this machine."""

import base64
import os
import subprocess
from contextlib import suppress
from pathlib import Path

from api import Api, Object

# A storage class whose volumes have their claimed size, and follow it when it grows.
EXPANDABLE = "expandable"


class Missing(Exception):
    """Something that the pod mounts is not there yet."""


def provide_claims(api: Api, claims: list[Object], folder: Path) -> None:
    """Makes a volume for each claim that has none: the binder of the cluster puts them together."""
    for claim in claims:
        name, namespace = claim["metadata"]["name"], claim["metadata"]["namespace"]
        volume = f"{namespace}-{name}"
        storage_class, wanted = claim["spec"].get("storageClassName"), claim["spec"]["resources"]["requests"]
        if storage_class == EXPANDABLE and claim["status"].get("capacity") != wanted:
            _resize(folder / volume, wanted["storage"])
            if claim["status"]["phase"] == "Bound":
                api.patch("PersistentVolumeClaim", namespace, name, {"status": {"capacity": wanted}}, "/status")
        if claim["status"].get("phase") != "Pending" or api.find("PersistentVolume", "", volume):
            continue
        spec: Object = {
            "capacity": wanted,
            "storageClassName": storage_class,
            "accessModes": claim["spec"]["accessModes"],
            "claimRef": {"namespace": namespace, "name": name},
            "hostPath": {"path": str(folder / volume)},
            "persistentVolumeReclaimPolicy": "Retain",
        }
        item = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": volume}, "spec": spec}
        api.create("PersistentVolume", "", item)


def _resize(folder: Path, size: str) -> None:
    options = ("remount," if folder.exists() else "") + f"size={size.removesuffix('i')}"
    folder.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "volume", folder], check=True, timeout=60)


def unmount(folder: Path) -> None:
    for volume in filter(Path.is_mount, folder.glob("*")):
        subprocess.run(["umount", "--lazy", volume], check=True, timeout=60)


def mounts(api: Api, pod: Object, container: Object, folder: Path) -> list[str]:
    """`SOURCE:TARGET:MODE` for each mount of the container. `folder` is the pod's own."""
    volumes = {volume["name"]: volume for volume in pod["spec"].get("volumes", [])}
    found: list[str] = []
    for mount in container.get("volumeMounts", []):
        source = _source(api, pod, volumes[mount["name"]], folder)
        mode = "ro" if mount.get("readOnly") else "rw"
        found.append(f"{source}:{mount['mountPath']}:{mode}")
    return found


def _source(api: Api, pod: Object, volume: Object, folder: Path) -> Path:
    namespace = pod["metadata"]["namespace"]
    security = pod["spec"].get("securityContext", {})
    if claimed := volume.get("persistentVolumeClaim"):
        claim = api.get("PersistentVolumeClaim", namespace, claimed["claimName"])
        bound = api.get("PersistentVolume", "", claim["spec"]["volumeName"])
        source = Path(bound["spec"]["hostPath"]["path"])
        _make(source, security)
        return source
    source = folder / str(volume["name"])
    if "emptyDir" in volume:
        _make(source, security)
    elif secret := volume.get("secret"):
        _fill(api, namespace, secret["secretName"], source)
    elif projected := volume.get("projected"):
        source.mkdir(parents=True, exist_ok=True)
        for part in projected["sources"]:
            for name, text in _projected(api, pod, part).items():
                (source / name).write_text(text)
    else:
        raise NotImplementedError(f"volumes such as {volume}")
    return source


def _projected(api: Api, pod: Object, source: Object) -> dict[str, str]:
    namespace = pod["metadata"]["namespace"]
    if token := source.get("serviceAccountToken"):
        account = f"/api/v1/namespaces/{namespace}/serviceaccounts/{pod['spec']['serviceAccountName']}"
        return {token["path"]: api.call("POST", f"{account}/token", {"spec": {}})["status"]["token"]}
    if item := api.find("ConfigMap", namespace, source["configMap"]["name"]):
        return item["data"]
    raise Missing(source["configMap"]["name"])


def refresh(api: Api, pod: Object, folder: Path) -> None:
    """Secrets that have changed change in the pods that run; one that is gone stays there."""
    for volume in pod["spec"].get("volumes", []):
        if secret := volume.get("secret"):
            with suppress(Missing):
                _fill(api, pod["metadata"]["namespace"], secret["secretName"], folder / volume["name"])


def _fill(api: Api, namespace: str, secret: str, folder: Path) -> None:
    item = api.find("Secret", namespace, secret)
    if item is None:
        raise Missing(f"secret {secret}")
    folder.mkdir(parents=True, exist_ok=True)
    wanted = {key: base64.b64decode(value) for key, value in item.get("data", {}).items()}
    for file in folder.iterdir():
        if file.name not in wanted:
            file.unlink()
    for key, content in wanted.items():
        file = folder / key
        if not file.exists() or file.read_bytes() != content:
            # At no moment is it half there.
            new = folder / f".{key}"
            new.write_bytes(content)
            new.rename(file)


def _make(folder: Path, security: Object) -> None:
    """Only the pod's group may write, as `fsGroup` has it."""
    if not folder.exists():
        folder.mkdir(parents=True)
        os.chown(folder, 0, security.get("fsGroup", 0))
        folder.chmod(0o2770)
