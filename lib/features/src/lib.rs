//! Has no code. Its manifest gives every build of a package's tests the same features of the
//! shared dependencies, so that `cargo test -p` and `make test` compile nothing twice.
