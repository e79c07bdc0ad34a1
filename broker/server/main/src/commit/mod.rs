//! Finds the commit that is being built.

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::process::Command;

pub struct Commit {
    pub id: String,
    /// The paths for cargo to watch: at least one changes whenever the commit does. All exist, because cargo reruns a build
    /// script on every build if an input is missing.
    pub inputs: Vec<PathBuf>,
}

/// Returns the `given` commit unless it is blank, or else that of the checkout at `root`, or else "unknown".
pub fn find(given: Option<&str>, root: &Path) -> Commit {
    let fixed = |id: &str| Commit {
        id: id.to_owned(),
        inputs: Vec::new(),
    };
    given
        .and_then(|text| text.split_whitespace().next())
        .map(fixed)
        .or_else(|| checked_out(root))
        .unwrap_or_else(|| fixed("unknown"))
}

fn checked_out(root: &Path) -> Option<Commit> {
    let id = git(root, &["rev-parse", "--verify", "HEAD"])?;
    // The git directory and the common directory differ in a linked worktree.
    let own = root.join(git(root, &["rev-parse", "--git-dir"])?);
    let common = root.join(git(root, &["rev-parse", "--git-common-dir"])?);
    let mut inputs = vec![own.join("HEAD"), own.join("reftable"), common.join("reftable")];
    if let Some(branch) = git(root, &["symbolic-ref", "HEAD"]) {
        let file = common.join(branch);
        if !file.exists() {
            inputs.push(common.join("packed-refs"));
        }
        // A packed branch has no ref file until the next commit creates it, so watch the nearest existing directory instead.
        inputs.extend(file.ancestors().find(|path| path.exists()).map(Path::to_owned));
    }
    inputs.retain(|path| path.exists());
    Some(Commit { id, inputs })
}

/// Returns the output of a successful git command. `--git-dir` keeps git from finding a repository that merely encloses `root`.
fn git(root: &Path, args: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .current_dir(root)
        .arg("--git-dir=.git")
        .args(args)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}
