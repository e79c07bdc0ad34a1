//! Tests the power failure simulation that the crash tests rely on: it must discard unsynced writes and nothing else.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::faultfs::{Loss, PowerFailureSimulator};
use mainstem_tests::process::Timed as _;
use mainstem_tests::random::Random;
use rustix::io::Errno;
use tempfile::TempDir;

/// A directory subject to simulated power failures.
struct Disk {
    dir: TempDir,
    power: PowerFailureSimulator,
}

impl Disk {
    fn new() -> Result<Disk> {
        let dir = tempfile::tempdir()?;
        let power = PowerFailureSimulator::new(&dir.path().join("data"), dir.path())?;
        Ok(Disk { dir, power })
    }

    /// Runs a shell script in the directory. Scripts write files with `put` and `add` (append), because shell redirection writes
    /// through stdio, which faultfs does not intercept.
    fn run_script(&self, script: &str) -> Result<()> {
        let helpers = r"
            put() { dd of=$1 status=none; }
            add() { dd of=$1 oflag=append conv=notrunc status=none; }
            fill() { head -c $1 /dev/zero | tr '\0' $2; }
        ";
        let status = Command::new("/bin/bash")
            .args(["-ec", &format!("{helpers}\n{script}")])
            .envs(self.power.environment()?)
            .current_dir(self.dir.path().join("data"))
            .timed_status()?;
        ensure!(status.success(), "{script}: {status}");
        Ok(())
    }

    fn read_text(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.dir.path().join("data").join(name)).ok()
    }
}

#[test]
fn unsynced_file_is_lost() -> Result<()> {
    let disk = Disk::new()?;
    disk.run_script("printf hello | put a")?;
    assert_eq!(disk.read_text("a").as_deref(), Some("hello"));
    let lost = disk
        .power
        .simulate_failure(Loss::Everything, &mut Random::new(1))?;
    assert_eq!(disk.read_text("a"), None);
    assert_eq!((lost.files, lost.directory_changes), (1, 1));
    Ok(())
}

#[test]
fn synced_data_survives() -> Result<()> {
    let disk = Disk::new()?;
    disk.run_script("printf hello | put a; sync a; sync .; printf more | add a")?;
    disk.power
        .simulate_failure(Loss::Everything, &mut Random::new(1))?;
    assert_eq!(disk.read_text("a").as_deref(), Some("hello"));
    Ok(())
}

#[test]
fn data_is_lost_when_the_disk_ignores_fsync() -> Result<()> {
    let disk = Disk::new()?;
    disk.run_script("printf hello | put a; sync a; sync .")?;
    disk.power.fake_syncs()?;
    disk.run_script("printf more | add a; sync a; sync .")?;
    disk.power
        .simulate_failure(Loss::Everything, &mut Random::new(1))?;
    assert_eq!(disk.read_text("a").as_deref(), Some("hello"));
    Ok(())
}

#[test]
fn pages_of_a_failed_fsync_are_lost_unless_they_are_written_again() -> Result<()> {
    let disk = Disk::new()?;
    let pages = |letters: [&str; 4]| Some(letters.map(|letter| letter.repeat(4096)).concat());
    disk.run_script("fill 4096 a | put a; sync a; sync .")?;
    disk.power.fail_syncs(Errno::IO, "data/a")?;
    disk.run_script("! fill 12288 b | dd of=a conv=notrunc,fsync status=none")?;
    assert!(disk.power.has_failed_sync());
    disk.power.heal_syncs()?;
    disk.run_script(
        "printf b | dd of=a bs=1 seek=5000 conv=notrunc status=none; fill 4096 c | add a; sync a",
    )?;
    assert_eq!(disk.read_text("a"), pages(["b", "b", "b", "c"]));
    disk.power
        .simulate_failure(Loss::Everything, &mut Random::new(1))?;
    assert_eq!(disk.read_text("a"), pages(["a", "b", "\0", "c"]));
    Ok(())
}

#[test]
fn file_is_lost_unless_its_directory_is_synced() -> Result<()> {
    let disk = Disk::new()?;
    disk.run_script("printf hello | put a; sync a")?;
    disk.power
        .simulate_failure(Loss::Everything, &mut Random::new(1))?;
    assert_eq!(disk.read_text("a"), None);
    Ok(())
}

#[test]
fn unsynced_overwrites_are_undone() -> Result<()> {
    let disk = Disk::new()?;
    disk.run_script("printf 0123456789 | put a; sync a; sync .")?;
    disk.power.reset_journal()?;
    disk.run_script(
        "printf XX | dd of=a bs=1 seek=3 conv=notrunc status=none; truncate -s 6 a; printf abc | put b",
    )?;
    assert_eq!(disk.read_text("a").as_deref(), Some("012XX5"));
    disk.power
        .simulate_failure(Loss::Everything, &mut Random::new(1))?;
    assert_eq!(disk.read_text("a").as_deref(), Some("0123456789"));
    Ok(())
}

#[test]
fn unsynced_directory_changes_are_undone() -> Result<()> {
    let disk = Disk::new()?;
    disk.run_script("for name in a b c; do printf $name | put $name; sync $name; done; sync .")?;
    disk.power.reset_journal()?;
    disk.run_script("mv a b; rm c; mkdir d; printf x | put d/x; printf new | put c")?;
    disk.power
        .simulate_failure(Loss::Everything, &mut Random::new(1))?;
    let texts = ["a", "b", "c", "d/x"].map(|name| disk.read_text(name));
    let some = |text: &str| Some(text.to_owned());
    assert_eq!(texts, [some("a"), some("b"), some("c"), None]);
    Ok(())
}

#[test]
fn partial_loss_keeps_a_random_subset_of_unsynced_sectors() -> Result<()> {
    let mut kept = std::collections::BTreeSet::new();
    for seed in 0..20 {
        let disk = Disk::new()?;
        disk.run_script("fill 2048 a | put a; sync a; sync .; fill 4096 b | add a")?;
        disk.power.simulate_failure(Loss::Some, &mut Random::new(seed))?;
        let text = disk.read_text("a").unwrap_or_default();
        assert!(text.starts_with(&"a".repeat(2048)), "synced bytes are gone");
        let sectors = text
            .as_bytes()
            .chunks(512)
            .filter(|sector| sector.iter().all(|byte| *byte == b'b'));
        kept.insert(sectors.count());
    }
    assert!(
        kept.contains(&0) && kept.contains(&8) && kept.len() > 3,
        "{kept:?}"
    );
    Ok(())
}
