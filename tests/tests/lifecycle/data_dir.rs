//! The permissions of the data directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::Result;
use mainstem_tests::binaries;
use mainstem_tests::server::{Launch, Signal};
use mainstem_tests::watch::start_with_yaml;

fn mode(dir: &Path) -> Result<u32> {
    Ok(fs::metadata(dir)?.permissions().mode() & 0o777)
}

#[test]
fn a_new_data_directory_is_closed_to_other_users() -> Result<()> {
    for cluster in ["", "cluster: {listen: '127.0.0.1:0'}"] {
        let server = start_with_yaml(&format!("data_dir: data\n{cluster}"))?;
        assert_eq!(mode(&server.dir().join("data"))?, 0o700, "{cluster}");
    }
    let server = Launch::jetstream(&binaries::broker()?, "")?.start()?;
    assert_eq!(mode(&server.dir().join("store/jetstream"))?, 0o700);
    Ok(())
}

#[test]
fn an_existing_data_directory_keeps_its_mode() -> Result<()> {
    let mut server = start_with_yaml("data_dir: data")?;
    let dir = server.dir().join("data");
    fs::set_permissions(&dir, Permissions::from_mode(0o750))?;
    server.restart(Signal::KILL)?;
    assert_eq!(mode(&dir)?, 0o750);
    Ok(())
}
