"""sbom.py SYFT: prints a CycloneDX bill of materials for the packaged binary. Run it in the checkout's root.

Syft reads the lock files. They also list test and build tools, which are removed here, and lack the crates' licences
and the C and C++ libraries inside crates, which are added.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

Json = dict[str, Any]
CONSOLE = Path("broker/ops/console")
TARGETS = ("x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu")


class Package(NamedTuple):
    ecosystem: str
    name: str
    version: str


class Library(NamedTuple):
    """A native library whose source a crate includes."""

    github: str
    # None if the crate's licence describes the library.
    license: str | None
    tag_prefix: str = "v"
    # The header that states the library's version, unless the crate's version ends with it.
    header: str | None = None


LIBRARIES = {
    "aws-lc-sys": Library("aws/aws-lc", None, header="aws-lc/include/openssl/base.h"),
    "librocksdb-sys": Library("facebook/rocksdb", "Apache-2.0 OR GPL-2.0-only"),
    "lz4-sys": Library("lz4/lz4", "BSD-2-Clause"),
    "tikv-jemalloc-sys": Library("jemalloc/jemalloc", "BSD-2-Clause", tag_prefix=""),
    "zstd-sys": Library("facebook/zstd", "BSD-3-Clause OR GPL-2.0-only"),
}
# These only declare the kernel's interfaces.
BINDINGS = {"inotify-sys", "linux-raw-sys"}


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked", "--color=never"], text=True)


def linked_crates() -> dict[Package, Json]:
    """Returns the manifests of the binary's crates. Only `cargo tree` resolves features for one package."""
    targets = [f"--target={target}" for target in TARGETS]
    tree = cargo("tree", "--package=mainstem", "--edges=normal", "--prefix=none", *targets)
    linked = {Package("cargo", *found) for found in re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE)}
    metadata = json.loads(cargo("metadata", "--format-version=1"))
    manifests = {Package("cargo", crate["name"], crate["version"]): crate for crate in metadata["packages"]}
    return {package: manifests[package] for package in sorted(linked)}


def bundled_packages() -> set[Package]:
    """The console's bundler lists the packages that it includes."""
    text = (CONSOLE / "dist/licenses.txt").read_text(encoding="utf-8")
    return {Package("npm", *found) for found in re.findall(r"^(\S+) (\d+\.\d+\.\d+\S*)$", text, re.MULTILINE)}


def scan_lock_files(syft: str) -> Json:
    with tempfile.TemporaryDirectory() as directory:
        shutil.copy("Cargo.lock", directory)
        shutil.copy(CONSOLE / "package-lock.json", directory)
        command = [syft, "scan", f"dir:{directory}", "--source-name=mainstem", "--output=cyclonedx-json@1.6", "--quiet"]
        environment = os.environ | {"SYFT_CHECK_FOR_APP_UPDATE": "false", "SYFT_FILE_METADATA_SELECTION": "none"}
        document: Json = json.loads(subprocess.check_output(command, env=environment))
    return document


def native_component(crate: Json) -> Json:
    library = LIBRARIES.get(crate["name"])
    if not library:
        sys.exit(f"add {crate['name']} to LIBRARIES or BINDINGS in {__file__}")
    if library.header:
        header = Path(crate["manifest_path"]).parent / library.header
        found = re.search(r'VERSION_NUMBER_STRING "(.+)"', header.read_text(encoding="utf-8"))
    else:
        found = re.search(r"\+.*?(\d+\.\d+\.\d+)", crate["version"])
    if not found:
        sys.exit(f"cannot find the version of {library.github} in {crate['name']}")
    purl = f"pkg:github/{library.github}@{library.tag_prefix}{found[1]}"
    return {
        "bom-ref": purl,
        "type": "library",
        "name": library.github.partition("/")[2],
        "version": found[1],
        "purl": purl,
        "licenses": [{"expression": library.license or crate["license"]}],
    }


def main(syft: str) -> None:
    document = scan_lock_files(syft)
    scanned = {
        Package(
            component["purl"].removeprefix("pkg:").partition("/")[0], component["name"], component["version"]
        ): component
        for component in document["components"]
    }
    edges = {entry["ref"]: entry["dependsOn"] for entry in document["dependencies"]}
    bundled = [scanned[package] for package in sorted(bundled_packages())]
    components = list(bundled)
    for package, crate in linked_crates().items():
        component = scanned[package]
        # Old manifests separate alternatives with a slash.
        component["licenses"] = [{"expression": re.sub(" */ *", " OR ", crate["license"])}]
        dependencies = edges.setdefault(component["bom-ref"], [])
        if package.name == "mainstem":
            document["metadata"]["component"] = component | {"type": "application"}
            dependencies.extend(each["bom-ref"] for each in bundled)
        else:
            components.append(component)
        if package.name.endswith("-sys") and package.name not in BINDINGS:
            library = native_component(crate)
            components.append(library)
            dependencies.append(library["bom-ref"])
    kept = {component["bom-ref"] for component in [document["metadata"]["component"], *components]}
    document["components"] = components
    document["dependencies"] = [
        {"ref": ref, "dependsOn": sorted(kept & set(edges.get(ref, [])))} for ref in sorted(kept)
    ]
    print(json.dumps(document, indent=1))


if __name__ == "__main__":
    main(sys.argv[1])
