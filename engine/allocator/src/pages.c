// mimalloc, and the operations on its pages that defragmentation needs. `lib.rs` documents them.
// They use internals of version 2, so review them with every update.
#define _DEFAULT_SOURCE
#include "mimalloc.h"
#include "mimalloc/internal.h"

#include "alloc.c"
#include "alloc-aligned.c"
#include "alloc-posix.c"
#include "arena.c"
#include "bitmap.c"
#include "heap.c"
#include "init.c"
#include "libc.c"
#include "options.c"
#include "os.c"

// mimalloc takes back blocks that other threads have freed only at every 100th slow allocation. A
// thread that passes large values on would therefore hold 100 of them.
static mi_page_t* reuse_before_page_alloc(mi_heap_t* heap, size_t block_size, size_t alignment,
                                          mi_segments_tld_t* segments) {
  if (block_size > MI_MEDIUM_OBJ_SIZE_MAX) _mi_heap_delayed_free_partial(heap);
  return _mi_segment_page_alloc(heap, block_size, alignment, segments);
}

#define _mi_segment_page_alloc reuse_before_page_alloc
#include "page.c"
#undef _mi_segment_page_alloc

#include "random.c"

static _Thread_local bool may_adopt;
static void on_new_segment(mi_segment_t* segment);

// A NUMA node plus 1, or 0 for any. Addresses 8 TiB apart share an entry, which only costs locality.
#define SEGMENT_NODES (1 << 18)
static _Thread_local uint16_t thread_node;
static _Atomic(uint16_t) segment_nodes[SEGMENT_NODES];

static _Atomic(uint16_t)* node_of(const mi_segment_t* segment) {
  return &segment_nodes[(uintptr_t)segment / MI_SEGMENT_SIZE % SEGMENT_NODES];
}

// The label of the thread that made a segment, or 0.
static _Thread_local uint16_t thread_label;
static _Atomic(uint16_t) segment_labels[SEGMENT_NODES];

static _Atomic(uint16_t)* label_of(const mi_segment_t* segment) {
  return &segment_labels[(uintptr_t)segment / MI_SEGMENT_SIZE % SEGMENT_NODES];
}

static mi_segment_t* next_local_abandoned(mi_arena_field_cursor_t* cursor) {
  mi_segment_t* segment;
  while ((segment = _mi_arena_segment_clear_abandoned_next(cursor)) != NULL && thread_node != 0) {
    const uint16_t node = *node_of(segment);
    if (node == 0 || node == thread_node) break;
    _mi_arena_segment_mark_abandoned(segment);
  }
  return segment;
}

#define _mi_arena_segment_clear_abandoned_next next_local_abandoned
#define _mi_segment_map_allocated_at on_new_segment
// Makes this option one of each thread.
#define mi_option_get_clamp(option, min, max) \
  ((option) == mi_option_max_segment_reclaim && !may_adopt ? 0 : mi_option_get_clamp(option, min, max))
#include "segment.c"
#undef mi_option_get_clamp
#undef _mi_segment_map_allocated_at
#undef _mi_arena_segment_clear_abandoned_next

#include "segment-map.c"
#include "stats.c"
#include "prim/prim.c"

_Static_assert(MI_MALLOC_VERSION == 20302, "check that the macros above still meet their calls");

// Blocks leave a page whose use is below this.
#define DENSE_PERCENT 88

// A segment that was freed a moment ago is still resident, and mimalloc would never purge the part
// that its new owner leaves unused. Allocating a page cancels its purge.
static void on_new_segment(mi_segment_t* segment) {
  _mi_segment_map_allocated_at(segment);
  *node_of(segment) = thread_node;
  *label_of(segment) = thread_label;
  if (segment->memid.initially_zero || !segment->memid.initially_committed) return;
  if (!segment->allow_purge || segment->segment_size != MI_SEGMENT_SIZE) return;
  const size_t kept = MI_MiB, rest = MI_SEGMENT_SIZE - kept;
  if (may_adopt) {
    mi_commit_mask_create(kept / MI_COMMIT_SIZE, rest / MI_COMMIT_SIZE, &segment->purge_mask);
    segment->purge_expire = _mi_clock_now() + mi_option_get(mi_option_purge_delay);
  } else if (mi_prim_get_default_heap()->tld->segments.count == 1) {
    // This thread may sleep for good.
    madvise((uint8_t*)segment + kept, rest, MADV_DONTNEED);
  }
}

// A large block has its own page, rounded up to 64 or 512 KiB. Earlier use may have left the
// remainder resident.
static void release_tail(mi_page_t* page, const uint8_t* used_end) {
  size_t page_bytes;
  const uint8_t* page_start = _mi_segment_page_start(_mi_page_segment(page), page, &page_bytes);
  const uintptr_t start = _mi_align_up((uintptr_t)used_end, _mi_os_page_size());
  const uintptr_t end = (uintptr_t)page_start + page_bytes;
  if (start < end) madvise((void*)start, end - start, MADV_DONTNEED);
}

bool quoring_should_move(const uint8_t* block, size_t bytes) {
  mi_segment_t* segment = _mi_ptr_segment(block);
  if (segment->kind == MI_SEGMENT_HUGE) return false;
  mi_page_t* page = _mi_segment_page_of(segment, block);
  // Shrinking by up to half happens in place, and frees nothing.
  const bool is_oversized = bytes > 128 && bytes + bytes / 4 + 64 < mi_page_block_size(page);
  if (bytes > MI_MEDIUM_OBJ_SIZE_MAX) {
    if (page->reserved == 1) release_tail(page, block + bytes);
    return false;
  }
  if (is_oversized) return true;
  // The first page of a queue is the one being filled.
  if (mi_page_heap(page) == mi_prim_get_default_heap() && page->prev == NULL) return false;
  // Another thread may own the page. Stale counts only cause a needless or a late move.
  const size_t used = __atomic_load_n(&page->used, __ATOMIC_RELAXED);
  return used * 100 < (size_t)__atomic_load_n(&page->capacity, __ATOMIC_RELAXED) * DENSE_PERCENT;
}

bool quoring_trim(void) {
  mi_heap_t* heap = mi_heap_get_default();
  _mi_heap_delayed_free_partial(heap);
  _mi_heap_collect_retired(heap, true);
  for (size_t bin = MI_SEGMENT_BIN_MAX + 1; bin-- > 0;) {
    for (mi_slice_t* span = heap->tld->segments.spans[bin].first; span != NULL; span = span->next) {
      mi_segment_t* segment = _mi_ptr_segment(span);
      if (segment->allow_purge && segment->purge_expire != 0 &&
          !mi_commit_mask_is_empty(&segment->purge_mask)) {
        mi_segment_try_purge(segment, true);
        return true;
      }
    }
  }
  return false;
}

void quoring_abandon(void) {
  _mi_heap_collect_abandon(mi_heap_get_default());
}

size_t quoring_abandon_segment(void) {
  mi_heap_t* heap = mi_heap_get_default();
  for (size_t bin = MI_BIN_FULL + 1; bin-- > 0;) {
    mi_page_t* page = heap->pages[bin].first;
    if (page == NULL) continue;
    mi_segment_t* segment = _mi_page_segment(page);
    const size_t bytes = segment->segment_size;
    mi_segment_force_abandon(segment, &heap->tld->segments);
    return bytes;
  }
  return 0;
}

void quoring_allow_adoption(void) {
  may_adopt = true;
}

void quoring_set_numa_node(uint16_t node) {
  thread_node = node + 1;
  // The thread got its first segment when it started.
  void* block = mi_malloc(1);
  if (block != NULL) *node_of(_mi_ptr_segment(block)) = thread_node;
  mi_free(block);
}

void quoring_continue_as(uint16_t worker) {
  // A search hides each segment from other searches for a moment, so they take turns.
  static pthread_mutex_t searching = PTHREAD_MUTEX_INITIALIZER;
  thread_label = worker + 1;
  void* block = mi_malloc(1);
  if (block == NULL) return;
  *label_of(_mi_ptr_segment(block)) = thread_label;
  mi_free(block);

  mi_heap_t* heap = mi_heap_get_default();
  mi_segments_tld_t* segments = &heap->tld->segments;
  mi_arena_field_cursor_t cursor;
  mi_segment_t* segment;
  pthread_mutex_lock(&searching);
  _mi_arena_field_cursor_init(heap, segments->subproc, true, &cursor);
  while ((segment = _mi_arena_segment_clear_abandoned_next(&cursor)) != NULL) {
    if (*label_of(segment) == thread_label) {
      mi_segment_reclaim(segment, heap, 0, NULL, segments);
    } else {
      _mi_arena_segment_mark_abandoned(segment);
    }
  }
  _mi_arena_field_cursor_done(&cursor);
  pthread_mutex_unlock(&searching);
}
