//! Builds the Debian package from the files in `packaging/debian`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use super::{Release, VERSION, output, tree};

/// The `Maintainer` field, unless DEBFULLNAME and DEBEMAIL are set.
const MAINTAINER: &str = "The O3 authors <maintainers@o3.example>";
/// The script with which the units start either the installed program or the one that an upgrade has kept.
const LAUNCHER: &str = "usr/libexec/ozone";

/// Builds the package in `work` and returns its name.
pub(super) fn package(release: &Release, version: Option<&str>, work: &Path) -> Result<String> {
    let version = version.map_or_else(|| package_version(VERSION), str::to_owned);
    output(Command::new("dpkg").args(["--validate-version", "--", &version]))?;
    let architecture = output(Command::new("dpkg").arg("--print-architecture"))?;
    let maintainer = match (std::env::var("DEBFULLNAME"), std::env::var("DEBEMAIL")) {
        (Ok(name), Ok(address)) => format!("{name} <{address}>"),
        _ => MAINTAINER.to_owned(),
    };
    let date = output(Command::new("date").args(["--utc", "--rfc-email", &format!("--date=@{}", release.timestamp)]))?;
    let sources = release.root.join("packaging/debian");
    let fill = |name: &str| -> Result<String> {
        let text = tree::read(&sources.join(name))?.replace("@VERSION@", &version).replace("@DATE@", &date);
        Ok(text.replace("@ARCHITECTURE@", &architecture).replace("@MAINTAINER@", &maintainer))
    };

    let stage = work.join("debian/ozone");
    let doc = stage.join("usr/share/doc/ozone");
    tree::install(release, &stage.join("usr"), "/usr", &format!("/{LAUNCHER}"))?;
    copy_script(&sources.join("launcher.sh"), &stage.join(LAUNCHER))?;
    tree::copy(&release.root.join("packaging/ozone.toml"), &stage.join("etc/ozone/ozone.toml"))?;
    tree::copy(&sources.join("needrestart.conf"), &stage.join("etc/needrestart/conf.d/ozone.conf"))?;
    tree::copy(&sources.join("lintian-overrides"), &stage.join("usr/share/lintian/overrides/ozone"))?;
    tree::copy(&sources.join("copyright"), &doc.join("copyright"))?;
    fs::rename(doc.join("CHANGELOG.md"), doc.join("changelog"))?;
    tree::write(&doc.join("changelog.Debian"), fill("changelog")?)?;
    tree::gzip(&[doc.join("changelog"), doc.join("changelog.Debian")])?;

    let files = tree::files(&stage.join("usr"))?;
    let relative = files.iter().map(|path| path.strip_prefix(&stage)).collect::<Result<Vec<_>, _>>()?;
    let checksums = output(Command::new("md5sum").args(relative).current_dir(&stage))?;
    let mut size_kib = 0;
    for path in &files {
        size_kib += fs::metadata(path)?.len().div_ceil(1024);
    }
    let control = stage.join("DEBIAN");
    tree::write(&control.join("md5sums"), checksums + "\n")?;
    tree::copy(&sources.join("conffiles"), &control.join("conffiles"))?;
    let fields = fill("control")?.replace("@INSTALLED_SIZE@", &size_kib.to_string());
    tree::write(&control.join("control"), fields.replace("@LIBRARIES@", &library_dependencies(release, work)?))?;
    for script in ["preinst", "postinst", "prerm", "postrm"] {
        copy_script(&sources.join(format!("{script}.sh")), &control.join(script))?;
    }
    tree::normalize_modes(&stage)?;

    let name = format!("ozone_{version}_{architecture}.deb");
    let mut dpkg = Command::new("dpkg-deb");
    dpkg.args(["--root-owner-group", if release.distributable { "-Zxz" } else { "-Znone" }, "--build"]);
    output(dpkg.arg(&stage).arg(work.join(&name)).env("SOURCE_DATE_EPOCH", &release.timestamp))?;
    Ok(name)
}

fn copy_script(from: &Path, to: &Path) -> Result<()> {
    tree::copy(from, to)?;
    Ok(fs::set_permissions(to, fs::Permissions::from_mode(0o755))?)
}

/// Returns the packages, with their minimum versions, that have the libraries and symbols that the program uses.
fn library_dependencies(release: &Release, work: &Path) -> Result<String> {
    // dpkg-shlibdeps expects to run in a source package.
    tree::write(&work.join("debian/control"), "Source: ozone\n\nPackage: ozone\nArchitecture: any\n")?;
    let mut command = Command::new("dpkg-shlibdeps");
    command.args(["-O", "--warnings=0", "debian/ozone/usr/bin/ozone"]).current_dir(work);
    // The host may prefer the libraries of a compiler that no package has installed.
    let architecture = output(Command::new("dpkg-architecture").arg("-qDEB_HOST_MULTIARCH"))?;
    command.arg(format!("-l/usr/lib/{}", architecture.trim()));
    if release.program.rocksdb.is_some() {
        command.arg("debian/ozone/usr/lib/librocksdb.so");
    }
    let variables = output(&mut command)?;
    let dependencies = variables.lines().find_map(|line| line.strip_prefix("shlibs:Depends="));
    Ok(dependencies.context("dpkg-shlibdeps found no libraries")?.to_owned())
}

/// Converts Cargo's version. In Debian's order, `~` puts a pre-release before its release.
fn package_version(version: &str) -> String {
    format!("{}-1", version.replacen('-', "~", 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prerelease_sorts_before_its_release() {
        assert_eq!(package_version("0.2.0"), "0.2.0-1");
        assert_eq!(package_version("0.2.0-rc.1"), "0.2.0~rc.1-1");
    }
}
