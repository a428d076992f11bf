# Reads the output of `cargo test` and prints the numbers of passed, failed and skipped tests.
# A test is skipped if it is ignored, or if it printed `SKIPPED NAME: REASON` (integration-tests/src/skip.rs);
# the harness counts the second kind as passed.
/^SKIPPED [^ ]+: / && !($2 in seen) { seen[$2]; returned++ }
/^test result: / {
    for (i = 1; i < NF; i++) {
        if ($(i + 1) == "passed;") passed += $i
        if ($(i + 1) == "failed;") failed += $i
        if ($(i + 1) == "ignored;") ignored += $i
    }
}
END { print (passed > returned ? passed - returned : 0), failed + 0, ignored + returned }
