/* Counts the entries that the programs could not add to a map, where no packet is dropped
 * for it. The agent reports them; see ../../usage.go. */
#pragma once

#include "net.h"

/* Numbers are never reused: the counters outlive a version. */
enum map_loss {
	LOSS_UDP_PEERS,
	LOSS_LEARNED,
	LOSS_RESERVED_PORTS, /* see handover_ports.h */
	/* 0.6.0 uses the next number. */
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 16);
	__type(key, __u32);
	__type(value, __u64);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} map_losses SEC(".maps");

static __always_inline void count_loss(__u32 loss)
{
	__u64 *count = bpf_map_lookup_elem(&map_losses, &loss);

	if (count)
		__sync_fetch_and_add(count, 1); /* Socket programs can be preempted. */
}
