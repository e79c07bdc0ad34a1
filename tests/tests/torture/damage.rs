//! Corruption of files in a node's data directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use mainstem_tests::random::Random;

/// Exclusive upper bound on the number of flipped bits.
const FLIPPED: u64 = 16;

/// The kind of damage done to one file.
#[derive(Clone, Copy, Debug)]
pub enum Damage {
    Flip,
    Cut,
    Lose,
}

impl Damage {
    /// Damages a random file under `dir`, and returns a description of the damage.
    pub fn strike(self, folder: &Path, random: &mut Random) -> Result<String> {
        folder.ancestors().take(2).try_for_each(remove_aside)?;
        let mut files = Vec::new();
        collect(folder, &mut files)?;
        files.sort();
        let file = &files[random.within(0..files.len().max(1) as u64) as usize];
        let mut bytes = fs::read(file)?;
        let len = bytes.len() as u64;
        let what = match self {
            Damage::Flip => {
                let count = random.within(1..FLIPPED);
                for _ in 0..count {
                    bytes[random.within(0..len) as usize] ^= 1 << random.within(0..8);
                }
                fs::write(file, bytes)?;
                format!("{count} bits flipped")
            }
            Damage::Cut => {
                let left = random.within(0..len);
                fs::write(file, &bytes[..left as usize])?;
                format!("cut to {left}")
            }
            Damage::Lose => {
                fs::remove_file(file)?;
                "removed".to_owned()
            }
        };
        let name = file.strip_prefix(folder)?.display();
        Ok(format!("{name}, {len} bytes: {what}"))
    }
}

/// Removes quarantined directories, as an operator would. They are located next to the store or inside it.
fn remove_aside(folder: &Path) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().contains("damaged") {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// Collects the non-empty files, except for the ballast, lock files and quarantined directories.
fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    let entries = fs::read_dir(folder).with_context(|| folder.display().to_string())?;
    for entry in entries {
        let entry = entry?;
        let (meta, name) = (entry.metadata()?, entry.file_name());
        let name = name.to_string_lossy();
        if meta.is_dir() && !name.contains("damaged") {
            collect(&entry.path(), files)?;
        } else if meta.is_file() && meta.len() > 0 && name != "ballast" && name != "LOCK" && name != "lock" {
            files.push(entry.path());
        }
    }
    Ok(())
}

#[test]
fn what_was_set_aside_does_not_pile_up() -> Result<()> {
    let node = tempfile::tempdir()?;
    let store = node.path().join("store");
    let aside = [node.path().join("store.damaged-1"), store.join("damaged-2")];
    aside.iter().try_for_each(fs::create_dir_all)?;
    fs::write(store.join("file"), "a")?;
    Damage::Lose.strike(&store, &mut Random::new(1))?;
    assert!(!aside.iter().any(|folder| folder.exists()));
    Ok(())
}
