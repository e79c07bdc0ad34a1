//! Sets `cfg(can_mount)` if tests can mount file systems, so that tests that cannot run are reported as ignored.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(can_mount)");
    let is_root = std::process::Command::new("id")
        .arg("-u")
        .output()
        .is_ok_and(|id| id.stdout == b"0\n");
    if is_root && std::path::Path::new("/bin/mount").exists() {
        println!("cargo::rustc-cfg=can_mount");
    }
}
