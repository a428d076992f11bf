//! Reads one page of an audit log, while its role writes and rotates it.

use std::fs::File;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use ozone_client::proto::scm::v1::{AuditCursor, AuditGap, AuditPage, ReadAuditLog};
use ozone_common::env::Clock;
use ozone_common::telemetry::coverage::{HEAD_LENGTH, head_of, unix_ms};

use super::filter::Matcher;
use super::record;

/// The reason of a gap whose files no longer exist.
pub(super) const DELETED: &str = "they have been deleted, normally by the rotation (`telemetry.rotated_files`)";
/// LIMIT: the size of the lines at which a page is full. With their fields' framing, they fit into one message.
const PAGE_BYTES_MAX: u32 = 512 << 10;
/// LIMIT: how long the scan for one page may take.
const SCAN_TIME_MAX: Duration = Duration::from_secs(1);
/// LIMIT: maximum length of a line. A longer one is unreadable.
const LINE_MAX: u64 = 256 << 10;
/// How far a record's time can be from its file's times, because of a slow disk or a corrected clock.
const TIME_SLACK_MS: u64 = 600_000;

/// One open file of a log, which is not empty.
pub(super) struct LogFile {
    file: File,
    /// 0 for the current file, and N for the rotated file `.N`.
    pub number: u32,
    /// The start of its first line, which identifies it under any name.
    pub head: String,
    /// The time of its last write.
    pub written_ms: u64,
    length: u64,
}

impl LogFile {
    fn id(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(&self.head)
    }

    fn lines_from(&self, offset: u64) -> io::Result<BufReader<&File>> {
        (&self.file).seek(SeekFrom::Start(offset))?;
        Ok(BufReader::with_capacity(128 << 10, &self.file))
    }

    /// Returns the time of the first record.
    pub fn first_ms(&self) -> io::Result<Option<u64>> {
        let mut times = self.lines_from(0)?.take(LINE_MAX).split(b'\n').map(|line| line.map(|it| record::time_of(&it)));
        times.find_map(Result::transpose).transpose()
    }
}

/// Returns the names in a directory, which need not exist.
pub(super) fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    match std::fs::read_dir(if directory.as_os_str().is_empty() { Path::new(".") } else { directory }) {
        Ok(entries) => entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Opens the files of a log, oldest first.
pub(super) fn open_files(log: &Path) -> io::Result<Vec<LogFile>> {
    let prefix = format!("{}.", log.file_name().unwrap_or_default().display());
    let names = names_in(log.parent().unwrap_or(Path::new(".")))?;
    let numbers = names.iter().filter_map(|name| name.strip_prefix(&prefix)?.parse::<u16>().ok());
    let mut files = Vec::<LogFile>::new();
    // ORDER: a rotation gives each file the next number, so in this order it cannot hide one. It can repeat one.
    for number in 0..=u32::from(numbers.max().unwrap_or(0)) + 1 {
        let path = if number == 0 { log.to_owned() } else { log.with_added_extension(number.to_string()) };
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let (metadata, mut start) = (file.metadata()?, [0; HEAD_LENGTH]);
        let count = file.read_at(&mut start, 0)?;
        let Some(head) = head_of(&start[..count]) else { continue };
        match files.last_mut() {
            Some(repeated) if repeated.head == head => repeated.number = number,
            _ => {
                let (written_ms, length) = (unix_ms(metadata.modified()?), metadata.len());
                files.push(LogFile { file, number, head, written_ms, length });
            }
        }
    }
    files.reverse();
    Ok(files)
}

/// Reads the next page of a search. Blocks on disk I/O.
pub(super) fn read_page(log: &Path, request: &ReadAuditLog, clock: &dyn Clock) -> io::Result<AuditPage> {
    let filter = request.filter.clone().unwrap_or_default();
    let files = open_files(log)?;
    let mut scan = Scan {
        matcher: Matcher::new(&filter),
        page: AuditPage { cursor: request.cursor, ..AuditPage::default() },
        room: Some(request.bytes_max).filter(|bytes| (1..PAGE_BYTES_MAX).contains(bytes)).unwrap_or(PAGE_BYTES_MAX),
        deadline: clock.boot() + SCAN_TIME_MAX,
        clock,
    };
    let position = request.cursor.map(|cursor| (files.iter().position(|file| file.id() == cursor.file), cursor.offset));
    let (first, mut offset) = match position {
        Some((Some(index), offset)) => (index, offset),
        Some((None, _)) => {
            let to_ms = files.first().map(LogFile::first_ms).transpose()?.flatten().unwrap_or(clock.now_ms());
            scan.page.gaps.push(AuditGap { from_ms: 0, to_ms, reason: DELETED.to_owned() });
            scan.page.cursor = None;
            (0, 0)
        }
        None => (0, 0),
    };
    for (index, file) in files.iter().enumerate().skip(first) {
        let is_newest = index + 1 == files.len();
        let is_late = |until_ms: u64| file.first_ms().map(|ms| ms > Some(until_ms.saturating_add(TIME_SLACK_MS)));
        let is_outside = file.written_ms + TIME_SLACK_MS < filter.since_ms
            || filter.until_ms.map(is_late).transpose()? == Some(true);
        if request.skip_to_end || is_outside {
            // The length can be inside a line that is being written.
            offset = last_line_end(file)?.max(offset);
        } else if !scan.read(file, &mut offset, is_newest)? {
            scan.page.cursor = Some(AuditCursor { file: file.id(), offset });
            return Ok(scan.page);
        }
        scan.page.cursor = Some(AuditCursor { file: file.id(), offset: std::mem::take(&mut offset) });
    }
    Ok(AuditPage { is_end: true, ..scan.page })
}

fn last_line_end(file: &LogFile) -> io::Result<u64> {
    let start = file.length.saturating_sub(LINE_MAX);
    let mut tail = Vec::new();
    file.lines_from(start)?.take(file.length - start).read_to_end(&mut tail)?;
    Ok(start + memchr::memrchr(b'\n', &tail).map_or(0, |index| index as u64 + 1))
}

struct Scan<'a> {
    matcher: Matcher<'a>,
    page: AuditPage,
    /// The number of bytes that the page can still take.
    room: u32,
    /// The boot time at which the page ends.
    deadline: Duration,
    clock: &'a dyn Clock,
}

impl Scan<'_> {
    /// Adds a file's records from `offset` on, and advances it. Returns `false` if the page ends before the file does.
    fn read(&mut self, file: &LogFile, offset: &mut u64, is_newest: bool) -> io::Result<bool> {
        let mut reader = file.lines_from(*offset)?;
        let (mut line, mut latest) = (Vec::new(), Vec::new());
        let mut count = 0_u32;
        let is_end = loop {
            count += 1;
            if self.room == 0 || count.is_multiple_of(1024) && self.clock.boot() >= self.deadline {
                break false;
            }
            line.clear();
            let length = (&mut reader).take(LINE_MAX).read_until(b'\n', &mut line)? as u64;
            if length == 0 || is_newest && length < LINE_MAX && !line.ends_with(b"\n") {
                break true;
            }
            *offset += length;
            if record::is_foreign(&line) {
                continue;
            }
            let stamp = record::stamp_of(&line);
            if let Some(stamp) = stamp.filter(|stamp| **stamp > *latest) {
                stamp.clone_into(&mut latest);
            }
            if stamp.is_some_and(|stamp| !self.matcher.may_match(&line, stamp)) {
                continue;
            }
            match record::parse(&line) {
                Some(parsed) if self.matcher.matches(&parsed) => {
                    self.room = self.room.saturating_sub(length as u32);
                    self.page.records.push(parsed.record);
                }
                Some(_) => {}
                None => self.note_unreadable(record::time_of(&latest), file),
            }
        };
        self.page.scanned_ms = self.page.scanned_ms.max(record::time_of(&latest).unwrap_or(0));
        Ok(is_end)
    }

    /// Adds an unreadable line to the page's one gap of that kind. Its time is known only to follow `after_ms`.
    fn note_unreadable(&mut self, after_ms: Option<u64>, file: &LogFile) {
        let (from_ms, to_ms) = (after_ms.unwrap_or(0), after_ms.map_or(file.written_ms, |ms| ms + TIME_SLACK_MS));
        match self.page.gaps.last_mut().filter(|gap| gap.reason != DELETED) {
            Some(gap) => gap.to_ms = gap.to_ms.max(to_ms),
            None => self.page.gaps.push(AuditGap { from_ms, to_ms, reason: "lines are unreadable".to_owned() }),
        }
    }
}
