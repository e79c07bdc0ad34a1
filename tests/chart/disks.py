"""The manual's procedure for growing volumes, under load."""

import json
from http.client import HTTPConnection

from api import path, until
from upgrade import QUICK, replace_pods, under_load
from volumes import EXPANDABLE
from world import RELEASE, World, expect, expect_refusal

SPACE = "disks"
LARGER = {"storage": "2Gi"}


def volumes_grow(world: World) -> None:
    api = world.api
    storage_class = {"metadata": {"name": EXPANDABLE}, "provisioner": "example.com/tmpfs", "allowVolumeExpansion": True}
    api.create("StorageClass", "", storage_class)
    world.namespace(SPACE)
    world.install(SPACE, *QUICK, "--set", f"persistence.size=1Gi,persistence.storageClass={EXPANDABLE}")
    world.await_rollout(SPACE)
    expect(max(_storage_limits(world)) < 512 << 20, "the brokers do not see the size of their volumes")

    def upgrade() -> None:
        world.upgrade(SPACE, "--reuse-values", "--set", "persistence.size=2Gi")

    def claims() -> list[dict]:
        return api.list("PersistentVolumeClaim", SPACE)

    with under_load(world, SPACE):
        expect_refusal(upgrade, "--cascade=orphan")
        for claim in claims():
            change = {"spec": {"resources": {"requests": LARGER}}}
            api.patch("PersistentVolumeClaim", SPACE, claim["metadata"]["name"], change)
        until("the volumes have grown", lambda: all(claim["status"]["capacity"] == LARGER for claim in claims()))
        api.call("DELETE", f"{path('StatefulSet', SPACE)}/{RELEASE}", {"propagationPolicy": "Orphan"})
        until("the StatefulSet is deleted", lambda: not api.find("StatefulSet", SPACE, RELEASE))
        replace_pods(world, SPACE, upgrade)
    expect(min(_storage_limits(world)) > 512 << 20, "the brokers do not use the new space")
    world.uninstall(SPACE)


def _storage_limits(world: World) -> list[int]:
    limits = []
    for pod in world.pods(SPACE).values():
        connection = HTTPConnection(pod["status"]["podIP"], 8222, timeout=60)
        connection.request("GET", "/jsz")
        limits.append(json.load(connection.getresponse())["config"]["max_storage"])
        connection.close()
    return limits
