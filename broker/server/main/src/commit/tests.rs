use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::find;

/// Runs git without the user's configuration, and without the variables that a git hook sets.
fn git(directory: &Path, args: &str) -> String {
    let output = Command::new("git")
        .current_dir(directory)
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .args(["-c", "user.name=Test", "-c", "user.email=test@example.com"])
        .args(args.split(' '))
        .output()
        .unwrap();
    assert!(output.status.success(), "git {args}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

const COMMIT: &str = "commit --allow-empty --message=change";

fn repository() -> TempDir {
    let root = TempDir::new().unwrap();
    git(root.path(), "init --initial-branch=topic/a");
    git(root.path(), COMMIT);
    root
}

/// The content of all files at or below `paths`.
fn contents(paths: &[PathBuf]) -> Vec<(PathBuf, Option<Vec<u8>>)> {
    let read = |path: &PathBuf| match fs::read_dir(path) {
        Ok(entries) => contents(&entries.map(|entry| entry.unwrap().path()).collect::<Vec<_>>()),
        Err(_) => vec![(path.clone(), fs::read(path).ok())],
    };
    paths.iter().flat_map(read).collect()
}

/// Asserts that the git `commands` change both the current commit and a path that the build script was watching.
fn assert_noticed(root: &Path, commands: &[&str]) {
    let old = find(None, root);
    assert!(old.inputs.iter().all(|path| path.exists()), "{:?}", old.inputs);
    let before = contents(&old.inputs);
    for command in commands {
        git(root, command);
    }
    assert_ne!(contents(&old.inputs), before, "{commands:?}");
    let new = find(None, root);
    assert_ne!(new.id, old.id);
    assert_eq!(new.id, git(root, "rev-parse HEAD"));
}

#[test]
fn a_given_commit_overrides_git_unless_it_is_blank() {
    let root = repository();
    let given = find(Some("abc123\n"), root.path());
    assert_eq!(given.id, "abc123");
    assert!(given.inputs.is_empty());
    for blank in ["", " "] {
        assert_eq!(
            find(Some(blank), root.path()).id,
            git(root.path(), "rev-parse HEAD")
        );
    }
}

#[test]
fn an_enclosing_repository_is_ignored() {
    let outer = repository();
    let root = outer.path().join("unpacked");
    fs::create_dir(&root).unwrap();
    let commit = find(None, &root);
    assert_eq!(commit.id, "unknown");
    assert!(commit.inputs.is_empty());
}

#[test]
fn commits_and_checkouts_are_noticed() {
    let root = repository();
    assert_noticed(root.path(), &[COMMIT]);
    assert_noticed(root.path(), &["checkout --detach HEAD~1"]);
    assert_noticed(root.path(), &[COMMIT]);
}

#[test]
fn commits_on_a_packed_branch_are_noticed() {
    let root = repository();
    git(root.path(), "pack-refs --all");
    assert_noticed(root.path(), &[COMMIT, "pack-refs --all"]);
    assert_noticed(root.path(), &[COMMIT]);
    assert_noticed(root.path(), &[COMMIT, "pack-refs --all"]);
}

#[test]
fn a_linked_worktree_has_its_own_commit() {
    let main = repository();
    git(main.path(), "worktree add linked");
    let linked = main.path().join("linked");
    assert_noticed(&linked, &[COMMIT]);
    assert_noticed(&linked, &["checkout --detach HEAD~1"]);
}

#[test]
fn staging_and_other_branches_change_no_input() {
    let root = repository();
    let inputs = find(None, root.path()).inputs;
    let before = contents(&inputs);
    fs::write(root.path().join("file"), "text").unwrap();
    git(root.path(), "add file");
    git(root.path(), "branch topic/b");
    assert_eq!(contents(&inputs), before);
}
