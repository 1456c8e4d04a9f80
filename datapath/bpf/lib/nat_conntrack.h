/* Connection tracking for packets to Services: finds a known connection's backend, or
 * chooses one and allocates the translated tuple for a new connection.
 *
 * In chained mode, a connection may be delegated: if the chosen backend is this cluster's,
 * the packets stay untranslated, and kube-proxy or Cilium picks one of those backends. The
 * primary plugin's policies then apply as they do without Causeway. */
#pragma once

#include <linux/tcp.h>

#include "affinity.h"
#include "cilium.h"
#include "cilium_ports.h"
#include "cluster_split.h"
#include "conn_ledger.h"
#include "conn_table.h"
#include "drops.h"
#include "endpoints.h"
#include "handover_stage.h"
#include "host_addresses.h"
#include "identity.h"
#include "l7.h"
#include "l7_targets.h"
#include "learned_addresses.h"
#include "maglev.h"
#include "nat.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "net.h"
#include "peer_clients.h"
#include "peer_scope.h"
#include "peer_scope_backends.h"
#include "pod_side.h"
#include "protocols.h"
#include "services.h"
#include "source_ranges.h"

/* No TCP window in practical use is larger. */
#define NAT_WINDOW (1U << 26)

/* Returns a connection's backend, or NULL if its Service no longer has it. */
static __always_inline const struct backend *current_backend(const struct nat *client)
{
	const struct backend *backend = lazy_lookup(&backends_slot, &client->backend);

	if (!backend || !ip_addr_equal(&backend->address, &client->to.dst) || backend->port != client->to.dport ||
	    is_replaced(&backend->address))
		return NULL;
	return backend;
}

/* Reports whether a client's packet must get an RST, because its connection is revoked. The
 * client's own RST still ends the backend's side. client may be NULL. */
static __always_inline bool nat_refuses(const struct nat_packet *n, const struct nat *client)
{
	return client && nat_is_revoked(client) && (n->flags & (TCP_ACK | TCP_RST)) == TCP_ACK && !n->quoted;
}

/* Reports whether a packet restarts a known connection. A datagram does if its backend is
 * gone, or is quarantined and silent, or if the frontend no longer leads to it. A SYN does
 * if the connection is closed or revoked, or its backend is gone or quarantined. f is NULL
 * if the frontend is gone. */
static __always_inline bool nat_restarts(const struct frontend *f, const struct nat_packet *n, const struct nat *client,
					 const struct nat *reverse)
{
	const bool udp = n->tuple.protocol == IPPROTO_UDP;
	const struct backend *backend;

	if (n->quoted || !n->ports || !(udp || is_syn(n)))
		return false;
	/* A direct flow that has only got another port has no backend to lose. */
	if (udp && !f && !client->backend)
		return false;
	backend = current_backend(client);
	if (!f || !backend || (backend_is_excluded(f, backend) && nat_is_silent(reverse)))
		return true;
	if (!udp)
		return nat_is_closed(reverse) || nat_is_revoked(client) || nat_is_expired(reverse);
	return !split_admits(f, backend) || (n->tuple.cluster != NAT_EXTERNAL && backend->service != f->service);
}

/* Reports whether a packet belongs to a delegated connection. A SYN starts a new one, unless
 * it is a retransmission. Datagrams stay while the backend that was drawn is eligible. */
static __always_inline bool nat_stays_delegated(const struct frontend *f, const struct nat_packet *n,
						struct nat *client)
{
	const struct backend *backend;

	if (!chained_cluster || !f || !client || !(client->state & NAT_DELEGATED))
		return false;
	if (is_syn(n))
		return nat_phase(client) == CONN_PENDING &&
		       !conn_is_idle(client->seen, bpf_ktime_get_coarse_ns(), CONN_IDLE_CLOSED);
	if (n->tuple.protocol == IPPROTO_UDP) {
		backend = current_backend(client);
		if (!backend || backend_is_excluded(f, backend) || !split_admits(f, backend) || nat_is_expired(client))
			return false;
	}
	nat_touch(client, n, true);
	return true;
}

/* Reports whether an entry marks its packets as replies to the host, or to a pod that
 * it masquerades. */
static __always_inline bool is_reply_to_host(const struct nat *client)
{
	return client && (client->state & NAT_OWN) && !nat_is_expired(client);
}

/* Reports whether a client's packet is an RST or a FIN far from its last sequence number.
 * Anyone who guesses the ports could send that, and the backend ignores it. */
static __always_inline bool nat_is_blind_close(struct __sk_buff *skb, const struct nat_packet *n,
					       const struct nat *client, const struct nat *reverse)
{
	__be32 seq;

	if (!(n->flags & (TCP_RST | TCP_FIN)) || (reverse->state & NAT_OPENING) ||
	    bpf_skb_load_bytes(skb, n->ports + __builtin_offsetof(struct tcphdr, seq), &seq, sizeof(seq)))
		return false;
	return bpf_ntohl(seq) - bpf_ntohl(*(const __be32 *)&client->seen) + NAT_WINDOW > 2 * NAT_WINDOW;
}

/* Reports whether a client's packet must be discarded. Its RST for the unexpected ACK on a
 * contested connection would end the direct one. */
static __always_inline bool nat_withholds(const struct nat_work *work)
{
	return work->contested && !is_syn(&work->packet);
}

/* Continues the connection with the forward entry client, and sets work->to to the
 * translated tuple. Returns false if the packet needs a new connection, or nat_withholds it. */
static __always_inline bool nat_continue(struct __sk_buff *skb, const struct frontend *f, struct nat_work *work,
					 struct nat *client)
{
	const struct nat_packet *n = &work->packet;
	struct nat *reverse;

	work->contested = false;
	if (!client || (client->state & (NAT_OWN | NAT_DELEGATED)))
		return false;
	reverse = nat_reverse_entry(work, client);
	if (!reverse)
		return false;
	work->to = client->to;
	work->contested = nat_is_contested(reverse);
	if (nat_withholds(work))
		return false;
	if (work->contested || nat_restarts(f, n, client, reverse)) {
		nat_forget(&work->key);
		return false;
	}
	if (nat_is_blind_close(skb, n, client, reverse))
		return true;
	/* A client reuses its port after an end that we have missed. */
	if (is_syn(n))
		reverse->state &= ~(NAT_CLIENT_CLOSED | NAT_BACKEND_CLOSED);
	work->packet.native = (reverse->state & NAT_NATIVE) && !is_syn(n) && !n->quoted && !nat_is_silent(reverse);
	nat_touch(reverse, n, true);
	if (reverse->backend != work->link && !n->quoted)
		reverse->backend = work->link;
	if (n->flags & TCP_ACK)
		bpf_skb_load_bytes(skb, n->ports + __builtin_offsetof(struct tcphdr, seq), &client->seen,
				   sizeof(client->seen));
	return true;
}

/* Source-NATs a connection to this node's pod-side address. */
static __always_inline bool nat_from_pod_side(struct nat_tuple *to)
{
	to->src = ip_addr_load(&pod_side_address);
	if (ip_addr_is_v4(&to->src) != ip_addr_is_v4(&to->dst))
		to->src = ip_addr_load(&pod_side_other);
	return ip_addr_is_v4(&to->src) == ip_addr_is_v4(&to->dst) && is_pod_side(&to->src);
}

/* Not inlined, to keep its map keys out of the deepest calls. */
static __noinline bool nat_is_local(const struct ip_addr *backend)
{
	return endpoint_lookup(backend) || is_host_address(backend) || l7_has_address(backend);
}

/* Not inlined, to keep its map keys out of the deepest calls. */
static __noinline bool nat_masquerades_peer(struct nat_work *work)
{
	if (!(work->entry.state & NAT_TUNNELED) || !is_peer_pod(work->sender) || !endpoint_lookup(&work->to.dst))
		return false;
	return peer_client_masquerade(&work->to.src, address_lookup(&work->to.src));
}

/* Prepares work->entry as the reverse entry of the packet's connection. */
static __always_inline void nat_begin(struct nat_work *work, __u32 state)
{
	nat_tuple_reverse(&work->entry.to, &work->packet.tuple);
	work->entry.backend = work->link;
	work->entry.state = state | NAT_OPENING;
	work->backend = 0;
}

/* Chooses the source in work->to, and adds the reverse entry. Returns false if no port is free. */
__noinline int nat_add_reverse(void)
{
	struct nat_work *work = nat_scratch();
	struct nat_tuple *to;

	if (!work)
		return false;
	to = &work->to;
	if (to->cluster != NAT_EXTERNAL) {
		to->cluster = NAT_POD_REPLIES;
		if (ip_addr_equal(&to->src, &to->dst))
			to->src = work->packet.tuple.dst;
	} else if (!nat_is_local(&to->dst)) {
		return nat_from_pod_side(to) && nat_claim_port(work);
	} else if (nat_masquerades_peer(work)) {
		/* The client's own port could be one that its node uses for this backend. */
		return nat_claim_port(work);
	}
	/* The client may use one port for several addresses of a backend. */
	return (!work->contested && nat_claim(to->cluster == NAT_EXTERNAL)) || nat_claim_port(work);
}

/* Not inlined, to keep its variables out of the deepest calls. */
static __noinline bool nat_add_forward(struct nat_work *work, const struct conn_work *w)
{
	work->entry.to = work->to;
	work->entry.backend = work->backend;
	work->entry.state &= ~NAT_OPENING;
	if (nat_store(conn_segment(w), &work->packet.tuple, &work->entry, BPF_ANY))
		return true;
	conn_count_rejection(CONN_NAT); /* An extension is out of memory. */
	return false;
}

/* Adds a connection's entries, after nat_begin. work->to has the new destination, and gets
 * the source. Returns 0 or an enum drop_reason. */
__noinline int nat_commit(void)
{
	struct nat_work *work = nat_scratch();
	const struct conn_work *w;

	if (!work || !nat_reserve(conn_holder_of(&work->packet.tuple.src)) || !(w = conn_scratch()))
		return DROP_TABLE_FULL;
	work->entry.seen = conn_stamp(w->now, w->slot);
	if (!conn_commit(nat_add_reverse()))
		return DROP_NO_NAT_PORT;
	return nat_add_forward(work, w) ? 0 : DROP_TABLE_FULL;
}

/* This and the next functions are not inlined, so that their map keys and the backend
 * selection do not add up on the stack. */
static __noinline bool nat_source_is_admitted(const struct nat_tuple *t)
{
	return source_is_admitted(&t->src, &t->dst, t->dport, t->protocol);
}

/* Changes a tuple's destination to the proxy's, if it takes the frontend's connections. */
static __noinline bool nat_to_proxy(const struct frontend *f, struct nat_tuple *to)
{
	const struct l7_target *target = l7_target_of(f, &to->dst, to->dport, to->cluster == NAT_EXTERNAL);

	if (!target)
		return false;
	to->dst = target->address;
	to->dport = target->port;
	return true;
}

/* Cilium redirects packets into a pod, past the program that would translate replies. */
static __noinline bool nat_delegates(const struct frontend *f, const struct nat_work *work,
				     const struct backend *backend)
{
	const struct nat_tuple *t = &work->packet.tuple;

	if (handover && t->cluster == NAT_EXTERNAL)
		return false; /* Cilium could choose a remote backend, and keep ClusterMesh in use. */
	return backend->owner == chained_cluster &&
	       (frontend_delegates(f, work->sender) || (beside_cilium && t->cluster != NAT_EXTERNAL));
}

/* Reports whether a frontend with FRONTEND_POLICY_ONLY leaves a new connection to Cilium. An external
 * one is for cilium_ports.h, or keeps the open connections of a Service that was given back. */
static __noinline bool nat_is_ciliums_client(const struct frontend *f, const struct nat_work *work)
{
	return work->packet.tuple.cluster == NAT_EXTERNAL && ((f->flags & FRONTEND_ROUTED) || !bypasses_cilium(work->sender));
}

/* Reports whether our NAT would take a client past the rules that Cilium has for a backend. */
static __noinline bool nat_skips_ciliums_rules(const struct frontend *f, const struct nat_work *work,
					       const struct backend *backend)
{
	return (f->flags & FRONTEND_DELEGATES) && bypasses_cilium(work->sender) && backend->owner == chained_cluster &&
	       !is_pod_backend(backend);
}

static __noinline __u32 nat_flow_hash(const struct frontend *f)
{
	const struct nat_work *work = nat_scratch();

	return work ? maglev_hash(f, &work->packet.tuple) : 0;
}

/* The result of nat_create for a delegated connection. */
#define NAT_LEFT (-1)

/* Chooses a backend for a new connection, and prepares its entries. Returns 0, NAT_LEFT or
 * an enum drop_reason. Clients from the tunnel are in the mesh, so source ranges do not
 * apply to them.
 *
 * It is a global function so that it is verified only once. It looks up the scratch
 * space itself, because Linux 6.1 rejects a global function's argument as a map key or
 * value. */
__noinline int nat_choose(const struct frontend *frontend, __u32 tunneled)
{
	struct nat_work *work = nat_scratch();
	const struct backend *backend;
	struct session_key session;
	struct nat_packet *n;
	__u32 id;

	if (!work || !frontend)
		return DROP_NO_BACKEND;
	n = &work->packet;
	if ((frontend->flags & FRONTEND_POLICY_ONLY) && nat_is_ciliums_client(frontend, work))
		return DROP_NO_BACKEND;
	if ((frontend->flags & FRONTEND_SOURCES) && !tunneled && !nat_source_is_admitted(&n->tuple))
		return DROP_SOURCE;
	nat_begin(work, tunneled ? NAT_TUNNELED : 0);
	work->to = n->tuple;
	if ((frontend->flags & FRONTEND_L7_TARGET) && nat_to_proxy(frontend, &work->to))
		return 0;
	id = frontend->algorithm == ALGORITHM_MAGLEV ? maglev_choose(frontend, maglev_hash(frontend, &n->tuple)) : 0;
	session = session_of_address(&n->tuple.src);
	backend = session_choose(frontend, &session, &id);
	if (backend && backend->owner != own_cluster && identity_cluster(work->sender) == own_cluster &&
	    scope_hides(backend->owner, work->sender))
		backend = scope_replace_backend(frontend, &session, work->sender, nat_flow_hash(frontend), &id);
	if (backend && nat_skips_ciliums_rules(frontend, work, backend)) {
		/* A port without pods gets here only if the tunnel is the client's only path. */
		id = port_find_pod(frontend->service, id) ?: id;
		backend = backend_of(frontend->service, &id);
	}
	if (!backend || ip_addr_is_v4(&backend->address) != ip_addr_is_v4(&n->tuple.dst))
		return DROP_NO_BACKEND;
	work->to.dst = backend->address;
	work->to.dport = backend->port;
	work->backend = id;
	if (!chained_cluster || !nat_delegates(frontend, work, backend))
		return 0;
	work->key = n->tuple;
	work->entry.to = work->to;
	work->entry.backend = id;
	work->entry.state = NAT_DELEGATED | NAT_OPENING;
	return NAT_LEFT;
}

/* Like nat_choose, and adds the entries. The calls are not nested, to save stack. */
static __always_inline int nat_create(const struct frontend *frontend, bool tunneled)
{
	const int result = nat_choose(frontend, tunneled);

	if (result == NAT_LEFT)
		return nat_add_single(0) ? NAT_LEFT : DROP_TABLE_FULL;
	return result ?: nat_commit();
}
