/* Connections to services from elsewhere: the backend that a known one has, or that a new one gets, and the addresses and
 * ports that its packets have on the way there. */
#pragma once

#include "affinity.h"
#include "drops.h"
#include "endpoints.h"
#include "maglev.h"
#include "nat.h"
#include "natanswer.h"
#include "natpacket.h"
#include "net.h"
#include "podside.h"
#include "services.h"
#include "sources.h"
#include "split.h"

/* The ports that connections get on the pods' side: a range that sockets of this node are not given. */
volatile const __u16 nat_first_port = 0;
volatile const __u16 nat_ports = 0;

/* How many ports are tried for a connection. All are in use by chance once in 2^16, if half of those that lead to its backend are. */
#define NAT_TRIES 16

static __always_inline bool is_syn(const struct nat_packet *n)
{
	return n->tuple.protocol == IPPROTO_TCP && (n->flags & (TCP_SYN | TCP_ACK)) == TCP_SYN;
}

/* Returns a connection's backend, or NULL if its service no longer has it. */
static __always_inline const struct backend *current_backend(const struct nat *client)
{
	const struct backend *backend = bpf_map_lookup_elem(&backends, &client->backend);

	if (!backend || !ip_addr_equal(&backend->address, &client->to.dst) || backend->port != client->to.dport || is_replaced(&backend->address))
		return NULL;
	return backend;
}

/* Tells whether a packet of a known connection begins it anew: a datagram does if its backend is gone or the split no longer admits
 * it, and a SYN if the connection is closed or its backend is gone. */
static __always_inline bool begins_anew(const struct frontend *f, const struct nat_packet *n, const struct nat *client, const struct nat *answers)
{
	if (n->quoted || !n->ports)
		return false;
	if (n->tuple.protocol == IPPROTO_UDP) {
		const struct backend *backend = current_backend(client);

		return !backend || !split_admits(f, backend);
	}
	return is_syn(n) && (nat_is_closed(answers) || !current_backend(client));
}

/* Tells whether a packet is an answer to this node, or to a pod that it has translated, by what is known of its connection. */
static __always_inline bool is_for_own(const struct nat *client)
{
	return client && (client->state & NAT_OWN) && bpf_ktime_get_coarse_ns() - client->seen < NAT_IDLE_UDP;
}

/* Finds the connection of a packet by its client's entry, and what the packet becomes. */
static __always_inline bool find(struct __sk_buff *skb, const struct frontend *f, const struct nat_packet *n, struct nat *client,
				 struct nat_tuple *to, __u32 link)
{
	struct nat_tuple key;
	struct nat *answers;

	if (!client || (client->state & NAT_OWN))
		return false;
	answers = nat_answers_of(n, client);
	if (!answers)
		return false;
	*to = client->to;
	if (begins_anew(f, n, client, answers)) {
		key = nat_turn_round(to);
		bpf_map_delete_elem(&nat, &key);
		return false;
	}
	nat_touch(answers, n, true);
	if (answers->backend != link && !n->quoted)
		answers->backend = link;
	if (n->flags & TCP_ACK)
		bpf_skb_load_bytes(skb, n->ports + __builtin_offsetof(struct tcphdr, seq), &client->seen, sizeof(client->seen));
	return true;
}

/* Makes the tuple of a backend's answers the connection's, unless it is another's. */
static __always_inline bool claim(const struct nat_tuple *to, const struct nat *answers)
{
	const struct nat_tuple key = nat_turn_round(to);
	const struct nat *other;

	if (!bpf_map_update_elem(&nat, &key, answers, BPF_NOEXIST))
		return true;
	other = bpf_map_lookup_elem(&nat, &key);
	if (other && !nat_is_over(other) && !nat_tuple_equal(&other->to, &answers->to))
		return false;
	return !bpf_map_update_elem(&nat, &key, answers, BPF_ANY);
}

/* Gives the connection this node's address on the pods' side, with a port. */
static __always_inline bool claim_port(struct nat_tuple *to, const struct nat *answers)
{
	to->src = ip_addr_set(&pod_side_address);
	if (ip_addr_is_v4(&to->src) != ip_addr_is_v4(&to->dst))
		to->src = ip_addr_set(&pod_side_other);
	if (ip_addr_is_v4(&to->src) != ip_addr_is_v4(&to->dst) || !is_pod_side(&to->src) || !nat_ports)
		return false;
	for (int i = 0; i < NAT_TRIES; i++) {
		to->sport = bpf_htons(nat_first_port + bpf_get_prandom_u32() % nat_ports);
		if (claim(to, answers))
			return true;
	}
	return false;
}

/* Chooses a backend for a new connection, and what its packets become. Returns 0, or the reason why there is none. Clients that come through the
 * tunnel are the cluster's, and may use what they like. It is a global function as nat_translate is, and finds the packet itself: Linux 6.1 writes nothing into a
 * map that such a function has for an argument. */
__noinline int nat_begin(const struct frontend *frontend, __u32 tunneled)
{
	struct nat_work *work = nat_work_of_cpu();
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
	if ((frontend->flags & FRONTEND_SOURCES) && !tunneled &&
	    !source_is_admitted(&n->tuple.src, &n->tuple.dst, n->tuple.dport, n->tuple.protocol))
		return DROP_SOURCE;
	entry->to = nat_turn_round(&n->tuple);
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
	if (endpoint_lookup(&to->dst) || is_own_address(&to->dst)) {
		if (!claim(to, entry))
			return DROP_NO_NAT_PORT;
	} else if (!claim_port(to, entry)) {
		return DROP_NO_NAT_PORT;
	}
	entry->to = *to;
	entry->backend = id;
	bpf_map_update_elem(&nat, &n->tuple, entry, BPF_ANY);
	return 0;
}
