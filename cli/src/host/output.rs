//! Relays the output of a role's process, with the role's name before each line.

use std::io::{self, BufRead, BufReader, Read, Write};

/// The size of the read buffer, and the size at which a line is split.
const CHUNK_SIZE: usize = 64 * 1024;

/// Copies `input` to `output` until it ends. Each write has only whole lines, so that the roles' lines do not mix.
///
/// # Errors
/// Fails if `input` cannot be read. Output that cannot be written is dropped, because a role must outlive its log.
pub fn relay(name: &str, input: impl Read, mut output: impl Write) -> io::Result<()> {
    let (mut input, mut lines) = (BufReader::with_capacity(CHUNK_SIZE, input), Vec::new());
    loop {
        write!(lines, "[{name}] ")?;
        if input.by_ref().take(CHUNK_SIZE as u64).read_until(b'\n', &mut lines)? == 0 {
            return Ok(());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_names_its_role() {
        let long = "x".repeat(CHUNK_SIZE);
        for (input, expected) in [
            (String::new(), String::new()),
            ("a\n\nb".to_owned(), "[om] a\n[om] \n[om] b\n".to_owned()),
            (format!("a\n{long}y\n"), format!("[om] a\n[om] {long}\n[om] y\n")),
        ] {
            let mut output = Vec::new();
            relay("om", input.as_bytes(), &mut output).unwrap();
            assert_eq!(String::from_utf8(output).unwrap(), expected);
        }
    }
}
