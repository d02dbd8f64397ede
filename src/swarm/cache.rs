//! Hints for the CPU cache.

use branches::prefetch_read_data;

const LINE_BYTES: usize = 64;
/// The locality that asks for all levels of the cache.
const ALL_LEVELS: i32 = 0;

/// Begins to load all of a value into the cache. Unlike a read, this does not hold up the instructions after it.
#[inline(always)]
pub(crate) fn load<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let end = start.wrapping_add(size_of_val(value));
    let mut line = start.wrapping_sub(start.addr() % LINE_BYTES);
    while line < end {
        prefetch_read_data::<u8, ALL_LEVELS>(line);
        line = line.wrapping_add(LINE_BYTES);
    }
}
