//! Copies of a directory that is in use, as a crash of the process would leave it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The content of each file; `None` for a directory.
type Tree = BTreeMap<PathBuf, Option<Vec<u8>>>;

fn read(directory: &Path) -> io::Result<Tree> {
    let mut tree = Tree::from([(directory.to_owned(), None)]);
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            tree.append(&mut read(&path)?);
        } else {
            let content = fs::read(&path)?;
            tree.insert(path, Some(content));
        }
    }
    Ok(tree)
}

/// Copies the files as they all were at one moment. A single pass could combine an old segment with a newer synced length.
pub(super) fn copy_dir(from: &Path, to: &Path) {
    let mut before = None;
    let tree = loop {
        match read(from) {
            Ok(tree) if before.as_ref() == Some(&tree) => break tree,
            Ok(tree) => before = Some(tree),
            Err(error) => assert!(error.kind() == io::ErrorKind::NotFound && from.is_dir(), "{error}"),
        }
    };
    for (path, content) in tree {
        let target = to.join(path.strip_prefix(from).expect("it is in the directory"));
        content.map_or_else(|| fs::create_dir_all(&target), |content| fs::write(&target, content)).expect("a copy");
    }
}
