/* Chained mode: the pods that a rule with authentication may apply to. Traffic between a
 * rule's subject and a rule's peer takes the tunnel, which proves both identities. */
#pragma once

#include "net.h"

/* The roles of 64 of this cluster's identities in rules that require authentication. */
struct auth_roles {
	__u64 subjects;
	__u64 peers;
};

/* A bitmap, by the identity's lower 16 bits. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 65536 / 64);
	__type(key, __u32);
	__type(value, struct auth_roles);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} auth_roles SEC(".maps");

/* Reports whether packets between two of this cluster's identities take the tunnel.
 * Both nodes get the same result. */
static __always_inline bool pair_is_tunneled(__u32 a, __u32 b)
{
	const __u32 a_word = (a & 0xffff) / 64, b_word = (b & 0xffff) / 64;
	const struct auth_roles *x = bpf_map_lookup_elem(&auth_roles, &a_word),
				*y = bpf_map_lookup_elem(&auth_roles, &b_word);

	if (!x || !y)
		return false;
	return (((x->subjects >> a % 64) & (y->peers >> b % 64)) | ((x->peers >> a % 64) & (y->subjects >> b % 64))) & 1;
}
