/* L7 Services: their addresses, and the listening sockets of this node's proxy.
 *
 * The socket hooks leave connections to them untranslated. A route that package tunnel
 * adds makes their addresses local, and the host stack delivers them to the proxy. No
 * packet is modified. */
#pragma once

#include "drops.h"
#include "lazy_map.h"
#include "net.h"
#include "services.h"

enum l7_family {
	L7_IPV4 = 0,
	L7_IPV6,
	L7_FAMILIES,
};

/* The proxy's listening sockets, by enum l7_family. The kernel removes a socket when
 * its last descriptor is closed. It rejects BTF types for this kind of map. Userspace
 * writes a file descriptor as the value. */
struct {
	__uint(type, BPF_MAP_TYPE_SOCKMAP);
	__uint(max_entries, L7_FAMILIES);
	__uint(key_size, sizeof(__u32));
	__uint(value_size, sizeof(__u64));
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} l7_listeners SEC(".maps");

struct l7_address_key {
	struct ip_addr address;
	__u8 cluster;
	__u8 pad[3];
};

/* The addresses with at least one L7 frontend. */
LAZY_MAP(l7_addresses, BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC, FRONTENDS_MAX, struct l7_address_key, __u8);

static __always_inline bool l7_has_address(const struct ip_addr *a)
{
	struct l7_address_key key = {
		.address = *a,
		.cluster = CLUSTER_MESH,
	};

	return lazy_lookup(&l7_addresses_slot, &key);
}

/* Returns the proxy's listening socket for an address's family, or NULL. The caller
 * must release it. */
static __always_inline void *l7_listener(const struct ip_addr *a)
{
	const __u32 family = ip_addr_is_v4(a) ? L7_IPV4 : L7_IPV6;

	return bpf_map_lookup_elem(&l7_listeners, &family);
}

static __always_inline bool frontend_is_l7(const struct frontend *f, __u8 protocol)
{
	return (f->flags & FRONTEND_L7) && protocol == IPPROTO_TCP;
}

/* Counts a connection to an L7 frontend that falls back to L4 because no proxy is listening. */
static __always_inline void count_l7_fallback(void)
{
	count_drop(NO_DROP_L7_FALLBACK, EGRESS, 0);
}

/* Reports whether the proxy takes a new connection to a frontend at an address, and counts
 * a fallback if it should but is not listening. Without backends the port must look closed,
 * as it does at L4. */
static __always_inline bool l7_accepts(const struct frontend *f, const struct ip_addr *address, __u8 protocol)
{
	void *listener;

	if (!frontend_is_l7(f, protocol) || f->draining || !((f->flags & FRONTEND_ROUTED) || service_has_backends(f)))
		return false;
	listener = l7_listener(address);
	if (!listener) {
		if (service_has_backends(f)) /* Otherwise it is refused, as at a restricted port. */
			count_l7_fallback();
		return false;
	}
	bpf_sk_release(listener);
	return true;
}
