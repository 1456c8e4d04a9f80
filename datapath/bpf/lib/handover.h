/* Divides pods' connections between our tunnel and Cilium's ClusterMesh.
 *
 * Each mesh must see both directions of a connection, for its policies and its NAT. So the
 * client's node chooses, and the other end replies the way that packets arrive, whatever its
 * own stage. Nodes can therefore switch in any order. Cilium may deliver past all of our
 * programs, so its connections are those without an entry. */
#pragma once

#include "conn_tuple.h"
#include "endpoints.h"
#include "handover_stage.h"
#include "nat.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "net.h"
#include "protocols.h"
#include "socket_state.h"
#include "socket_translations.h"

/* In CB_ALLOWED_PEER: the packet is Cilium's, and our policies have not evaluated it. */
#define PEER_LEFT_TO_CILIUM 0xffffffff

/* Stored in nat.backend. */
enum handover_flag {
	HANDOVER_OUTGOING = 1, /* the local pod is the client */
	HANDOVER_CILIUM = 2, /* it came through ClusterMesh, although the stage is HANDOVER_OPEN */
};

/* Returns the entry of the parsed packet's connection, and leaves its key in work->key. */
static __always_inline struct nat *handover_find(struct nat_work *work, bool outgoing)
{
	const struct nat_packet *n = &work->packet;
	struct nat *entry;

	if (outgoing)
		nat_tuple_reverse(&work->key, &n->tuple);
	else
		work->key = n->tuple;
	work->key.cluster = NAT_TUNNEL_ARRIVALS;
	entry = nat_lookup(&work->key);
	if (!entry)
		return NULL;
	/* A later connection with the same ports may be in the other mesh. */
	if (nat_is_expired(entry) || ((n->flags & TCP_SYN) && nat_phase(entry) != CONN_PENDING)) {
		nat_forget(&work->key);
		return NULL;
	}
	nat_touch(entry, n, outgoing == (entry->backend & HANDOVER_OUTGOING));
	return entry;
}

/* Adds the entry that handover_find has missed. Returns false if there is no room. */
static __always_inline bool handover_add(struct nat_work *work, __u32 flags)
{
	const struct nat_packet *n = &work->packet;

	if (n->quoted || (n->flags & TCP_RST))
		return true;
	work->entry.to = work->key;
	work->entry.backend = flags;
	work->entry.state = n->flags & TCP_ACK ? NAT_ANSWERED : NAT_OPENING;
	return nat_add_single(0);
}

__noinline int handover_track_parsed(__u32 outgoing)
{
	struct nat_work *work = nat_scratch();
	struct nat *entry;

	if (!work)
		return true;
	entry = handover_find(work, outgoing);
	if (!entry)
		return handover_add(work, outgoing ? HANDOVER_OUTGOING : 0) || !is_syn(&work->packet);
	if ((entry->backend & HANDOVER_CILIUM) && !work->packet.quoted)
		entry->backend &= ~HANDOVER_CILIUM;
	return true;
}

/* Records that a packet is in our tunnel. Returns false if a new connection finds no room.
 * The calls are not nested, to save stack. */
static __always_inline bool handover_track(struct __sk_buff *skb, bool outgoing)
{
	return !nat_read(skb) || handover_track_parsed(outgoing);
}

/* Reports whether our socket programs or nat_pods.h have chosen the destination. */
static __noinline bool handover_is_balanced(struct __sk_buff *skb, struct nat_work *work)
{
	const struct nat_tuple *t = &work->packet.tuple;
	const struct translation_key key = {
		.cookie = bpf_get_socket_cookie(skb),
		.address = t->dst,
		.port = t->dport,
		.protocol = t->protocol,
		.cluster = CLUSTER_MESH,
	};
	const struct nat *reverse;

	if (key.cookie && bpf_map_lookup_elem(&translations, &key))
		return true;
	work->to = work->key;
	work->to.cluster = NAT_POD_REPLIES;
	reverse = nat_lookup(&work->to);
	return reverse && !nat_is_expired(reverse);
}

/* Reports whether a datagram is clearly a client's. Any other may be a reply that Cilium expects. */
static __noinline bool handover_is_request(struct __sk_buff *skb, const struct nat_tuple *t)
{
	const struct endpoint *ep = endpoint_lookup(&t->src);

	if (!ep || t->protocol != IPPROTO_UDP || bpf_ntohs(t->sport) < FIRST_EPHEMERAL_PORT)
		return false;
	return bpf_ntohs(t->dport) < FIRST_EPHEMERAL_PORT ||
	       socket_state(skb, t, (int)ep->netns - 1, true) == BPF_TCP_ESTABLISHED;
}

__noinline int handover_leaves_parsed(struct __sk_buff *skb)
{
	const bool finished = handover_reached(HANDOVER_OPEN);
	struct nat_work *work = nat_scratch();
	const struct nat_packet *n;
	const struct nat *entry;

	if (!work)
		return !finished;
	n = &work->packet;
	entry = handover_find(work, true);
	if (entry)
		return entry->backend & HANDOVER_CILIUM;
	if (finished)
		return (n->flags & TCP_SYN) && !is_syn(n) && handover_add(work, HANDOVER_CILIUM);
	if (n->quoted)
		return true;
	if (handover_is_balanced(skb, work))
		return false;
	return !handover_reached(HANDOVER_NEW) || !(is_syn(n) || handover_is_request(skb, &n->tuple));
}

/* Reports whether a pod's packet to an address in both meshes is left to Cilium. */
static __always_inline bool handover_leaves(struct __sk_buff *skb)
{
	return nat_read(skb) ? handover_leaves_parsed(skb) : !handover_reached(HANDOVER_OPEN);
}

/* Records that a datagram has come through ClusterMesh, so that its reply does not follow
 * an earlier flow with these ports. TCP has its handshake for that. Returns 0. */
__noinline int handover_bypassed(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	const struct nat_tuple *t;
	const struct nat *entry;

	if (!work || !nat_read(skb))
		return 0;
	t = &work->packet.tuple;
	entry = handover_find(work, false);
	if (entry && (entry->backend & HANDOVER_CILIUM))
		return 0;
	if (entry)
		nat_forget(&work->key);
	/* Only a server follows, or the two ends would keep each other in ClusterMesh. */
	if (handover_reached(HANDOVER_OPEN) && bpf_ntohs(t->sport) >= FIRST_EPHEMERAL_PORT &&
	    bpf_ntohs(t->dport) < FIRST_EPHEMERAL_PORT)
		handover_add(work, HANDOVER_CILIUM);
	return 0;
}
