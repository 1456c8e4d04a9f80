/* Address ranges of clusters that are routed by address, and of their peers. A pod
 * of such a cluster may be on any node, so aliases belong to the cluster. */
#pragma once

#include "net.h"

/* This cluster's ID if it is routed by address, otherwise 0. */
volatile const __u8 numbered_cluster = 0;

#define ALIAS_RANGES_MAX (256 * 1024)

/* A CIDR's alias and its real prefix. */
struct alias {
	struct ip_addr local;
	struct ip_addr real;
	struct ip_addr mask; /* all three fields are unset if the CIDR has no alias */
};

/* What an entry translates to. The key is the local prefix for VIEW_REAL, and otherwise
 * the real one. */
enum range_view {
	VIEW_REAL,
	VIEW_LOCAL,
	/* Only for a range with two local prefixes; see dual_ranges.h. */
	VIEW_OLD,
	VIEW_NEW,
};

/* Each range has an entry per view. Prefix lengths count as in addresses.h. */
struct range_key {
	__u32 prefix_len;
	__u8 cluster;
	__u8 view; /* enum range_view */
	__u8 pad[2];
	struct ip_addr address;
};

#define RANGE_FULL_PREFIX (32 + 128)

struct range {
	struct alias alias;
	__u32 shared; /* set if any node of the cluster may have a pod in it */
};

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, ALIAS_RANGES_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct range_key);
	__type(value, struct range);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} alias_ranges SEC(".maps");

static __always_inline const struct range *range_lookup(__u8 cluster, __u8 view, const struct ip_addr *a)
{
	const struct range_key key = { .prefix_len = RANGE_FULL_PREFIX,
				       .cluster = cluster,
				       .view = view,
				       .address = *a };

	return bpf_map_lookup_elem(&alias_ranges, &key);
}

/* Translates a cluster's address in place. Returns false if it is in none of the view's ranges. */
static __always_inline bool range_map(__u8 cluster, __u8 view, struct ip_addr *a)
{
	const struct range *range = range_lookup(cluster, view, a);
	__be32 *words = (__be32 *)a->bytes;

	if (!range)
		return false;
	for (int i = 0; i < 4; i++)
		words[i] ^= ((const __be32 *)&range->alias.real)[i] ^ ((const __be32 *)&range->alias.local)[i];
	return true;
}
