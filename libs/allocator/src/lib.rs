//! Makes mimalloc the allocator of the program that links this crate.
//!
//! Every allocation runs through code that is compiled with the declaration below. It has a crate of its own because
//! the program's crate is not optimized in `./run` and in the tests.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
