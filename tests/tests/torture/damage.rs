//! Corruption of files in a node's data directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use mainstem_tests::random::Random;

/// Exclusive upper bound on the number of flipped bits.
const MAX_FLIPPED_BITS: u64 = 16;

/// The kind of damage done to one file.
#[derive(Clone, Copy, Debug)]
pub enum Damage {
    Flip,
    Truncate,
    Delete,
}

impl Damage {
    /// Damages a random file under `dir`, and returns a description of the damage.
    pub fn apply(self, dir: &Path, random: &mut Random) -> Result<String> {
        dir.ancestors().take(2).try_for_each(remove_quarantined)?;
        let mut files = Vec::new();
        collect_data_files(dir, &mut files)?;
        files.sort();
        let file = &files[random.within(0..files.len().max(1) as u64) as usize];
        let mut bytes = fs::read(file)?;
        let len = bytes.len() as u64;
        let description = match self {
            Damage::Flip => {
                let count = random.within(1..MAX_FLIPPED_BITS);
                for _ in 0..count {
                    bytes[random.within(0..len) as usize] ^= 1 << random.within(0..8);
                }
                fs::write(file, bytes)?;
                format!("{count} bits flipped")
            }
            Damage::Truncate => {
                let left = random.within(0..len);
                fs::write(file, &bytes[..left as usize])?;
                format!("cut to {left}")
            }
            Damage::Delete => {
                fs::remove_file(file)?;
                "removed".to_owned()
            }
        };
        let name = file.strip_prefix(dir)?.display();
        Ok(format!("{name}, {len} bytes: {description}"))
    }
}

/// Removes quarantined directories, as an operator would. They are located next to the store or inside it.
fn remove_quarantined(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().contains("damaged") {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// Collects the non-empty files, except for the ballast, lock files and quarantined directories.
fn collect_data_files(dir: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    let entries = fs::read_dir(dir).with_context(|| dir.display().to_string())?;
    for entry in entries {
        let entry = entry?;
        let meta = entry.metadata()?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if meta.is_dir() && !name.contains("damaged") {
            collect_data_files(&entry.path(), files)?;
        } else if meta.is_file() && meta.len() > 0 && name != "ballast" && name != "LOCK" && name != "lock" {
            files.push(entry.path());
        }
    }
    Ok(())
}

#[test]
fn quarantined_directories_are_removed() -> Result<()> {
    let node = tempfile::tempdir()?;
    let store = node.path().join("store");
    let quarantined = [node.path().join("store.damaged-1"), store.join("damaged-2")];
    quarantined.iter().try_for_each(fs::create_dir_all)?;
    fs::write(store.join("file"), "a")?;
    Damage::Delete.apply(&store, &mut Random::new(1))?;
    assert!(!quarantined.iter().any(|dir| dir.exists()));
    Ok(())
}
