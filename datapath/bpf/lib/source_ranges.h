/* loadBalancerSourceRanges: the external clients that may use a frontend. */
#pragma once

#include "net.h"
#include "services.h"

#define SOURCES_MAX (64 * 1024)

/* The frontend precedes the client's address, so that one prefix covers both. Prefix
 * lengths count from the frontend's first bit. */
struct source_key {
	__u32 prefix_len;
	struct frontend_key frontend;
	struct ip_addr client;
};

#define SOURCE_FULL_PREFIX (8 * (sizeof(struct frontend_key) + sizeof(struct ip_addr)))

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, SOURCES_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct source_key);
	__type(value, __u32); /* the key's prefix_len, since a lookup does not return the matched prefix */
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} sources SEC(".maps");

/* Reports whether a client is in one of a frontend's source ranges. */
static __always_inline bool source_is_admitted(const struct ip_addr *client, const struct ip_addr *address, __be16 port,
					       __u8 protocol)
{
	struct source_key key = {
		.prefix_len = SOURCE_FULL_PREFIX,
		.frontend = {
			.address = *address,
			.port = port,
			.protocol = protocol,
			.cluster = CLUSTER_MESH,
		},
		.client = *client,
	};

	return bpf_map_lookup_elem(&sources, &key);
}
