//! The commands that read or write file data: `touchz`, `put`, `get`, `cat`, `tail`, `checksum` and `cp`.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use ozone_client::fs::Creation;
use ozone_client::fs::checksum::FileChecksum;
use ozone_client::fs::path::Place;

use super::Tree;
use super::list::each;
use crate::render;
use crate::sh::file::{Sink, Target, read_ahead};

/// Returns the options with which these commands create files.
const fn creation(overwrite: bool) -> Creation {
    Creation { overwrite, mode: 0o644, block_size: 0, only_last: true }
}

pub async fn touch(tree: &Tree, paths: &[String]) -> Result<()> {
    for path in paths {
        let place = tree.find(path)?;
        if tree.fs.look(&tree.context(), &place).await?.is_some_and(|there| there.is_directory || there.length != 0) {
            bail!("`{path}`: Not a zero-length file");
        }
        let writer = tree.fs.begin(&tree.context(), &place, creation(true)).await?;
        tree.fs.finish(&tree.context(), &place, creation(true), writer.finish().await?).await?;
    }
    Ok(())
}

/// Uploads everything that `from` yields as one file.
async fn store(tree: &Tree, from: impl io::Read + Send + 'static, to: &Place, force: bool) -> Result<()> {
    let mut writer = tree.fs.begin(&tree.context(), to, creation(force)).await?;
    let mut pieces = read_ahead(from);
    while let Some(piece) = pieces.recv().await {
        writer.write(piece?).await?;
    }
    writer.renew(&tree.context());
    let written = writer.finish().await?;
    Ok(tree.fs.finish(&tree.context(), to, creation(force), written).await?)
}

pub async fn put(tree: &Tree, from: &[PathBuf], to: &str, force: bool) -> Result<()> {
    for path in from {
        if path == Path::new("-") {
            store(tree, io::stdin(), &tree.find(to)?, force).await?;
            continue;
        }
        let name = local_name(path).with_context(|| format!("`{}`", path.display()))?;
        put_one(tree, path, &tree.target(to, &name, from.len() > 1).await?, force).await?;
    }
    Ok(())
}

/// Returns the last component of a local path, without following a symbolic link. Only a path that has no such
/// component, such as `.`, is canonicalized first.
fn local_name(path: &Path) -> io::Result<Vec<u8>> {
    let named = if path.file_name().is_some() { path.to_owned() } else { path.canonicalize()? };
    Ok(named.file_name().unwrap_or_default().as_encoded_bytes().to_vec())
}

async fn put_one(tree: &Tree, from: &Path, to: &Place, force: bool) -> Result<()> {
    let shown = || format!("`{}`", from.display());
    if !from.is_dir() {
        return store(tree, File::open(from).with_context(shown)?, to, force).await.with_context(shown);
    }
    tree.fs.make_directory(&tree.context(), to, 0o755, true).await?;
    let mut entries = from.read_dir().with_context(shown)?.collect::<io::Result<Vec<_>>>().with_context(shown)?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let to = to.join(entry.file_name().as_encoded_bytes())?;
        Box::pin(put_one(tree, &entry.path(), &to, force)).await?;
    }
    Ok(())
}

pub async fn get(tree: &Tree, from: &[String], to: &Path, force: bool) -> Result<()> {
    if from.len() > 1 && !to.is_dir() {
        bail!("`{}` must be a directory for multiple sources", to.display());
    }
    for path in from {
        let place = tree.find(path)?;
        let to = if to.is_dir() { to.join(String::from_utf8_lossy(place.name()).as_ref()) } else { to.to_owned() };
        get_one(tree, &place, &to, force).await.with_context(|| format!("`{path}`"))?;
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "the directory is the user's, not the cluster's")]
async fn get_one(tree: &Tree, from: &Place, to: &Path, force: bool) -> Result<()> {
    if tree.fs.status(&tree.context(), from).await?.is_directory {
        std::fs::create_dir_all(to).with_context(|| format!("`{}`", to.display()))?;
        return each(tree, from, async |entry| {
            let name = String::from_utf8_lossy(&entry.name).into_owned();
            if name.contains('/') || name == ".." {
                bail!("`{name}` is not a valid local file name");
            }
            Box::pin(get_one(tree, &from.join(&entry.name)?, &to.join(name), force)).await
        })
        .await;
    }
    let target = Target::new(to, from.name(), force)?;
    let (partial, file) = target.begin()?;
    let file = pour(tree, from, 0, file).await?;
    tokio::task::spawn_blocking(move || target.publish(partial, &file)).await??;
    Ok(())
}

/// Downloads a file into the writer `to`, starting at offset `skip`.
async fn pour<W: Write + Send + 'static>(tree: &Tree, from: &Place, skip: u64, to: W) -> Result<W> {
    let (_, mut reader) = tree.fs.open(&tree.context(), from, skip, None).await?;
    let sink = Sink::new(to);
    while let Some(reader) = &mut reader
        && let Some(bytes) = reader.next().await?
        && sink.give(bytes).await
    {}
    Ok(sink.finish().await?)
}

/// Writes a file to stdout, or only its `last` bytes.
pub async fn show(tree: &Tree, path: &str, last: Option<u64>) -> Result<()> {
    let place = tree.find(path)?;
    let length = tree.fs.status(&tree.context(), &place).await?.length;
    let skip = last.map_or(0, |last| length.saturating_sub(last));
    pour(tree, &place, skip, io::stdout()).await.with_context(|| format!("`{path}`"))?;
    Ok(())
}

/// Prints one line per file, with its path, checksum algorithm and checksum.
pub async fn checksum(tree: &Tree, paths: &[String]) -> Result<()> {
    for path in paths {
        let shown = || format!("`{path}`");
        let (status, reader) = tree.fs.open(&tree.context(), &tree.find(path)?, 0, None).await.with_context(shown)?;
        let sum = FileChecksum::read(&status, reader).await.with_context(shown)?;
        writeln!(io::stdout(), "{}\t{}\t{}", render::name(path.as_bytes()), sum.algorithm, hex::encode(&sum.bytes))?;
    }
    Ok(())
}

pub async fn copy(tree: &Tree, from: &[String], to: &str, force: bool) -> Result<()> {
    for path in from {
        let place = tree.find(path)?;
        let target = tree.target(to, place.name(), from.len() > 1).await?;
        if is_within(&target, &place) {
            bail!("cannot copy `{path}` into itself");
        }
        copy_one(tree, &place, &target, force).await.with_context(|| format!("`{path}`"))?;
    }
    Ok(())
}

/// Returns whether `location` is `ancestor` or is below it.
fn is_within(place: &Place, other: &Place) -> bool {
    match (place, other) {
        (Place::In(bucket, path), Place::In(of, above)) => {
            let below = bucket == of && path.starts_with(above);
            below && (above.is_empty() || path.len() == above.len() || path[above.len()] == b'/')
        }
        (Place::In(bucket, _), Place::Volume(above)) => bucket.volume == *above,
        (_, Place::Top) => true,
        _ => place == other,
    }
}

async fn copy_one(tree: &Tree, from: &Place, to: &Place, force: bool) -> Result<()> {
    if tree.fs.status(&tree.context(), from).await?.is_directory {
        tree.fs.make_directory(&tree.context(), to, 0o755, true).await?;
        return each(tree, from, async |entry| {
            Box::pin(copy_one(tree, &from.join(&entry.name)?, &to.join(&entry.name)?, force)).await
        })
        .await;
    }
    let mut writer = tree.fs.begin(&tree.context(), to, creation(force)).await?;
    let (_, mut reader) = tree.fs.open(&tree.context(), from, 0, None).await?;
    while let Some(reader) = &mut reader
        && let Some(bytes) = reader.next().await?
    {
        writer.write(bytes).await?;
    }
    writer.renew(&tree.context());
    let written = writer.finish().await?;
    Ok(tree.fs.finish(&tree.context(), to, creation(force), written).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_put_under_its_own_name() {
        let folder = tempfile::tempdir().unwrap();
        let target = tempfile::tempdir_in(folder.path()).unwrap();
        let link = folder.path().join("latest");
        std::os::unix::fs::symlink(target.path(), &link).unwrap();
        assert_eq!(local_name(&link).unwrap(), b"latest");
        assert_eq!(local_name(&link.join("..")).unwrap(), folder.path().file_name().unwrap().as_encoded_bytes());
    }
}
