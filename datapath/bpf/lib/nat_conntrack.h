/* Connection tracking for external traffic: finds a known connection's backend, or
 * chooses one and allocates the translated tuple for a new connection. */
#pragma once

#include <linux/tcp.h>

#include "affinity.h"
#include "cluster_split.h"
#include "drops.h"
#include "endpoints.h"
#include "host_addresses.h"
#include "learned_addresses.h"
#include "maglev.h"
#include "nat.h"
#include "nat_packet.h"
#include "net.h"
#include "pod_side.h"
#include "protocols.h"
#include "services.h"
#include "source_ranges.h"

/* The source ports for NAT to the pod-side address. The range excludes the host's
 * ephemeral ports. */
volatile const __u16 nat_first_port = 0;
volatile const __u16 nat_ports = 0;

/* How many ports are tried per connection. If half of the ports to a backend are in
 * use, all tries fail once in 2^16. */
#define NAT_TRIES 16

static __always_inline bool is_syn(const struct nat_packet *n)
{
	return n->tuple.protocol == IPPROTO_TCP && (n->flags & (TCP_SYN | TCP_ACK)) == TCP_SYN;
}

/* Returns a connection's backend, or NULL if its Service no longer has it. */
static __always_inline const struct backend *current_backend(const struct nat *client)
{
	const struct backend *backend = bpf_map_lookup_elem(&backends, &client->backend);

	if (!backend || !ip_addr_equal(&backend->address, &client->to.dst) || backend->port != client->to.dport ||
	    is_replaced(&backend->address))
		return NULL;
	return backend;
}

/* Reports whether a packet restarts a known connection. A datagram does if its backend
 * is gone or the split no longer admits it. A SYN does if the connection is closed or
 * its backend is gone. */
static __always_inline bool nat_restarts(const struct frontend *f, const struct nat_packet *n, const struct nat *client,
					 const struct nat *reverse)
{
	if (n->quoted || !n->ports)
		return false;
	if (n->tuple.protocol == IPPROTO_UDP) {
		const struct backend *backend = current_backend(client);

		return !backend || !split_admits(f, backend);
	}
	return is_syn(n) && (nat_is_closed(reverse) || !current_backend(client));
}

/* Reports whether an entry marks its packets as replies to the host, or to a pod that
 * it masquerades. */
static __always_inline bool is_reply_to_host(const struct nat *client)
{
	return client && (client->state & NAT_OWN) && bpf_ktime_get_coarse_ns() - client->seen < NAT_IDLE_UDP;
}

/* Continues the connection with the forward entry client, and sets *to to the
 * translated tuple. Returns false if the packet needs a new connection. */
static __always_inline bool nat_continue(struct __sk_buff *skb, const struct frontend *f, const struct nat_packet *n,
					 struct nat *client, struct nat_tuple *to, __u32 link)
{
	struct nat_tuple key;
	struct nat *reverse;

	if (!client || (client->state & NAT_OWN))
		return false;
	reverse = nat_reverse_entry(n, client);
	if (!reverse)
		return false;
	*to = client->to;
	if (nat_restarts(f, n, client, reverse)) {
		nat_tuple_reverse(&key, to);
		bpf_map_delete_elem(&nat, &key);
		return false;
	}
	nat_touch(reverse, n, true);
	if (reverse->backend != link && !n->quoted)
		reverse->backend = link;
	if (n->flags & TCP_ACK)
		bpf_skb_load_bytes(skb, n->ports + __builtin_offsetof(struct tcphdr, seq), &client->seen,
				   sizeof(client->seen));
	return true;
}

/* Adds a connection's reverse entry, unless another connection is using its tuple. */
static __always_inline bool nat_claim(const struct nat_tuple *to, const struct nat *reverse)
{
	const struct nat *other;
	struct nat_tuple key;

	nat_tuple_reverse(&key, to);
	if (!bpf_map_update_elem(&nat, &key, reverse, BPF_NOEXIST))
		return true;
	other = bpf_map_lookup_elem(&nat, &key);
	if (other && !nat_is_expired(other) && !nat_tuple_equal(&other->to, &reverse->to))
		return false;
	return !bpf_map_update_elem(&nat, &key, reverse, BPF_ANY);
}

/* Source-NATs a connection to this node's pod-side address and a free port. */
static __always_inline bool nat_claim_port(struct nat_tuple *to, const struct nat *reverse)
{
	to->src = ip_addr_load(&pod_side_address);
	if (ip_addr_is_v4(&to->src) != ip_addr_is_v4(&to->dst))
		to->src = ip_addr_load(&pod_side_other);
	if (ip_addr_is_v4(&to->src) != ip_addr_is_v4(&to->dst) || !is_pod_side(&to->src) || !nat_ports)
		return false;
	for (int i = 0; i < NAT_TRIES; i++) {
		to->sport = bpf_htons(nat_first_port + bpf_get_prandom_u32() % nat_ports);
		if (nat_claim(to, reverse))
			return true;
	}
	return false;
}

/* Adds a connection's reverse entry, with source NAT for a remote backend. This and the
 * next function are not inlined, so that their map keys and the backend selection do
 * not add up on the stack. */
static __noinline bool nat_allocate(struct nat_tuple *to, const struct nat *reverse)
{
	if (endpoint_lookup(&to->dst) || is_host_address(&to->dst))
		return nat_claim(to, reverse);
	return nat_claim_port(to, reverse);
}

static __noinline bool nat_source_is_admitted(const struct nat_tuple *t)
{
	return source_is_admitted(&t->src, &t->dst, t->dport, t->protocol);
}

/* Chooses a backend for a new connection, and adds its NAT entries. Returns 0 or an
 * enum drop_reason. Clients from the tunnel are in the mesh, so source ranges do not
 * apply to them.
 *
 * It is a global function so that it is verified only once. It looks up the scratch
 * space itself, because Linux 6.1 rejects a global function's argument as a map key or
 * value. */
__noinline int nat_create(const struct frontend *frontend, __u32 tunneled)
{
	struct nat_work *work = nat_scratch();
	const struct backend *backend;
	struct session_key session;
	struct nat_packet *n;
	struct nat_tuple *to;
	struct nat *entry;
	__u32 id;

	if (!work || !frontend)
		return DROP_NO_BACKEND;
	n = &work->packet;
	to = &work->to;
	entry = &work->entry;
	if ((frontend->flags & FRONTEND_SOURCES) && !tunneled && !nat_source_is_admitted(&n->tuple))
		return DROP_SOURCE;
	nat_tuple_reverse(&entry->to, &n->tuple);
	entry->backend = work->link;
	entry->state = tunneled ? NAT_TUNNELED : 0;
	entry->seen = bpf_ktime_get_coarse_ns();
	id = frontend->algorithm == ALGORITHM_MAGLEV ? maglev_choose(frontend, maglev_hash(frontend, &n->tuple)) : 0;
	session = session_of_address(&n->tuple.src);
	backend = session_choose(frontend, &session, &id);
	if (!backend || ip_addr_is_v4(&backend->address) != ip_addr_is_v4(&n->tuple.dst))
		return DROP_NO_BACKEND;
	*to = n->tuple;
	to->dst = backend->address;
	to->dport = backend->port;
	if (!nat_allocate(to, entry))
		return DROP_NO_NAT_PORT;
	entry->to = *to;
	entry->backend = id;
	bpf_map_update_elem(&nat, &n->tuple, entry, BPF_ANY);
	return 0;
}
