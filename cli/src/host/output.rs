//! Relays the output of a role's process, with the role's name in each line.

use std::io::{self, BufRead, BufReader, Read, Write};

use ozone_common::telemetry::{LogFormat, json};

/// The size of the read buffer, and the size at which a line is split.
const CHUNK_SIZE: usize = 64 * 1024;

/// Copies `input` to `output` until it ends. Each write has only whole lines, so that the roles' lines do not mix.
///
/// # Errors
/// Fails if `input` cannot be read. Output that cannot be written is dropped, because a role must outlive its log.
pub fn relay(name: &str, format: LogFormat, input: impl Read, mut output: impl Write) -> io::Result<()> {
    let mut input = BufReader::with_capacity(CHUNK_SIZE, input);
    let mut lines = Vec::new();
    let mut line = Vec::new();
    loop {
        line.clear();
        if input.by_ref().take(CHUNK_SIZE as u64).read_until(b'\n', &mut line)? == 0 {
            return Ok(());
        }
        match format {
            LogFormat::Text => {
                write!(lines, "[{name}] ")?;
                lines.extend_from_slice(&line);
            }
            LogFormat::Json => {
                write!(lines, "{{\"role\":\"{name}\",")?;
                lines.extend_from_slice(&as_json(&line).as_bytes()[1..]);
            }
        }
        if !lines.ends_with(b"\n") {
            lines.push(b'\n');
        }
        // Lines that have already arrived share one write.
        if !input.buffer().contains(&b'\n') {
            // There is no other place to report a failure.
            let _ = output.write_all(&lines);
            lines.clear();
        }
    }
}

/// Returns a line as a JSON object. Other output, such as a part of a long line, becomes the message of an object.
fn as_json(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    match text.starts_with(json::LINE_START) && text.ends_with("}}\n") {
        true => text.into_owned(),
        false => json::line(tracing::Level::ERROR, "stderr", text.trim_end_matches('\n'), &[]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_lines_get_a_role_and_other_output_becomes_json() {
        let logged = json::line(tracing::Level::INFO, "ozone_om", "started", &[]);
        let long = json::line(tracing::Level::INFO, "ozone_om", &"x".repeat(CHUNK_SIZE), &[]);
        let mut output = Vec::new();
        relay("om", LogFormat::Json, format!("{logged}error: \"a\"\n{long}").as_bytes(), &mut output).unwrap();
        let lines: Vec<serde_json::Value> =
            String::from_utf8(output).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines.len(), 4);
        assert!(lines.iter().all(|line| line["role"] == "om"));
        assert_eq!([&lines[0]["message"], &lines[1]["message"]], ["started", "error: \"a\""]);
    }

    #[test]
    fn every_line_names_its_role() {
        let long = "x".repeat(CHUNK_SIZE);
        for (input, expected) in [
            (String::new(), String::new()),
            ("a\n\nb".to_owned(), "[om] a\n[om] \n[om] b\n".to_owned()),
            (format!("a\n{long}y\n"), format!("[om] a\n[om] {long}\n[om] y\n")),
        ] {
            let mut output = Vec::new();
            relay("om", LogFormat::Text, input.as_bytes(), &mut output).unwrap();
            assert_eq!(String::from_utf8(output).unwrap(), expected);
        }
    }
}
