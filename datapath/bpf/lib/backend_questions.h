/* Applies a pod's egress deny rules to the backend of a packet that has come over the network.
 *
 * If the answer of sender_questions.h says that the sender has such rules, the receiver asks its node
 * again, and names the backend; see policy_questions.h. Our own NAT asks with the client's packet.
 * Only netfilter knows its backends, so there the question is the datagram that held_netfilter.h has
 * turned around, or the backend's SYN-ACK. See docs/develop/datapath.md#coexisting-with-netfilter. */
#pragma once

#include "addresses.h"
#include "backend_tag.h"
#include "conn_tuple.h"
#include "drops.h"
#include "endpoints.h"
#include "held_netfilter.h"
#include "identity.h"
#include "l7.h"
#include "nat_packet.h"
#include "nat_reply.h"
#include "net.h"
#include "nodes.h"
#include "origins.h"
#include "peer_scope.h"
#include "pmtu.h"
#include "question_header.h"
#include "sender_questions.h"
#include "sent_packets.h"
#include "tunnel.h"
#include "verdict.h"

/* Names a backend in a header; identity may be 0. Returns false if the node must not learn of it. A
 * pod that a scope hides is the outside server that it is without the mesh. */
static __always_inline bool backend_name(struct question_header *header, const struct node *node, __u32 identity)
{
	const __u8 cluster = identity_cluster(identity);

	if (cluster == own_cluster && scope_hides(node->cluster, identity))
		return false;

	header->flags = QUESTION_BACKEND;
	if (cluster != own_cluster && cluster == node->cluster) {
		header->flags |= QUESTION_YOUR_BACKEND;
	} else if (cluster != own_cluster) {
		header->cluster = cluster;
		if (peer_is_scoped(node->cluster)) /* Such a peer learns nothing about a third cluster. */
			identity = header->cluster = header->v4 = 0;
	}
	header->identity = bpf_htons(identity);
	return true;
}

/* Turns a client's packet with the tuple work->key into a question about its backend. Returns the tc
 * verdict. One that cannot make the trip goes on only if its flow's backend was allowed the last time. */
static __always_inline int backend_question_send(struct __sk_buff *skb, struct nat_work *work, const struct node *node,
						 struct origin_note *answer, struct question_header *header)
{
	if (cannot_make_trip(skb, work, node)) {
		header->flags |= QUESTION_CUT;
		if (answer->backend_allowed) {
			backend_set_allowed(answer);
			if (!send_ahead(skb, work))
				return TC_ACT_SHOT;
		} else {
			count_drop(DROP_NO_TUNNEL, INGRESS, skb->len);
		}
	}
	return question_transmit(skb, work, node, header, NOTE_PENDING);
}

/* Sets work->sender to the identity of the backend in work->to. For the proxy, that is the one that all
 * its backends share, or 0. Returns false if the backend is no pod. */
__noinline int backend_identify(void)
{
	struct nat_work *work = nat_scratch();
	const struct address *address;
	const struct endpoint *ep;

	if (!work)
		return false;
	if (l7_has_address(&work->to.dst))
		return proxy_backends_compare(work, &work->to.dst, work->to.dport);

	ep = endpoint_lookup(&work->to.dst);
	if (ep) {
		work->sender = ep->identity;
		return true;
	}

	address = address_lookup(&work->to.dst);
	if (!address || address->kind != ADDRESS_REMOTE)
		return false;
	work->sender = address->identity;
	return address->identity != IDENTITY_REMOTE_NODE;
}

/* Returns PASS if an external SYN or datagram in the scratch space may go to its backend work->to. */
__noinline int ask_about_backend(struct __sk_buff *skb)
{
	struct question_header header = { .local = QUESTION_LOCAL_MAC, .kind = QUESTION };
	struct nat_work *work = nat_scratch();
	struct origin_note *answer;
	const struct node *node;

	if (!work)
		return PASS;
	work->key = work->packet.tuple;
	answer = question_note_find(work, NOTE_ANSWERED, ANSWER_LIFETIME);
	node = answer && backend_is_due(answer) ? asked_node_at(&work->key.src) : NULL;
	if (!answer || !node)
		return PASS;

	work->entry.to = work->to;
	if (backend_identify()) {
		header.v4 = work->sender && work->packet.version == 4 ? ip_addr_to_v4(&work->to.dst) : 0;
		header.port = work->to.dport;
		if (backend_name(&header, node, work->sender))
			return packet_parse(skb, &work->headers) ? backend_question_send(skb, work, node, answer, &header)
								 : TC_ACT_SHOT;
	}

	work->to = work->entry.to;
	backend_set_allowed(answer);
	origin_replace(skb, answer->origin);
	return PASS;
}

/* Sets work->key to the tuple of the SYN that a packet acknowledges. Returns false unless it is a SYN-ACK. */
static __always_inline bool reply_key(struct __sk_buff *skb, struct nat_work *work)
{
	__builtin_memset(&work->to, 0, sizeof(work->to));
	if (origin_key(skb, &work->headers, &work->to) != ORIGIN_OTHER || work->to.protocol != IPPROTO_TCP)
		return false;

	nat_tuple_reverse(&work->key, &work->to);
	return true;
}

/* Chained mode: returns the peer's node that answers for an address, or NULL. The nodes of this
 * cluster name their pods unasked; see origins.h. */
static __always_inline const struct node *asked_peer_at(const struct ip_addr *a)
{
	const struct node *node = senders_are_asked() ? asked_node_at(a) : NULL;

	return node && node->cluster != own_cluster ? node : NULL;
}

/* Reports whether the node of the SYN with the tuple work->key must see its SYN-ACK. It must if the
 * answer is gone, because a backend repeats that packet for a minute. A silent node is skipped only
 * if no egress rule can deny the connection. */
static __always_inline bool reply_is_due(struct __sk_buff *skb, struct nat_work *work, const struct node *node)
{
	const struct origin_note *answer = question_note_find(work, NOTE_ANSWERED, ANSWER_LIFETIME);

	if (answer)
		return backend_is_due(answer);
	if (node->mode != NODE_CLOSED && !is_silent(node))
		return true;
	return node_denies_egress(node) && may_be_between_pods(skb, work, node);
}

/* Handles a pod's packet with an origin, on its way to a peer's node. Returns PASS if it goes on. */
__noinline int ask_about_reply(struct __sk_buff *skb, __u64 origin, __u32 link_header_len)
{
	struct question_header header = { .local = QUESTION_LOCAL_MAC, .kind = QUESTION };
	struct nat_work *work = nat_scratch();
	const struct node *node;

	if (!work || !packet_parse(skb, &work->headers))
		return TC_ACT_SHOT;
	node = asked_peer_at(&work->headers.dst);
	if (node && reply_key(skb, work) && backend_name(&header, node, origin_identity(origin)) &&
	    reply_is_due(skb, work, node)) {
		header.port = bpf_htons(origin_port(origin));
		return question_transmit(skb, work, node, &header, NOTE_PENDING_REPLY);
	}

	/* Only a redirect removes the header that the packet was given. */
	return link_header_len ? PASS : bpf_redirect(skb->ifindex, 0);
}

/* Handles a held datagram on its way back to a peer's node. Returns the tc verdict. */
__noinline int ask_about_held(struct __sk_buff *skb, __u64 origin)
{
	struct question_header header = { .local = QUESTION_LOCAL_MAC, .kind = QUESTION };
	struct nat_work *work = nat_scratch();
	struct origin_note *answer;
	const struct node *node;

	if (!work || !datagram_turn(skb) || !fields_swap(skb, 0, ETH_ALEN) || !packet_parse(skb, &work->headers))
		return TC_ACT_SHOT;

	/* A later fragment waits in the stack for the first. */
	if (question_key(skb, work)) {
		node = asked_peer_at(&work->headers.src);
		answer = question_note_find(work, NOTE_ANSWERED, ANSWER_LIFETIME);
		if (!node || !answer)
			return TC_ACT_SHOT;

		header.port = bpf_htons(origin_port(origin));
		if (backend_name(&header, node, origin_identity(origin)))
			return backend_question_send(skb, work, node, answer, &header);
		backend_set_allowed(answer);
		origin_replace(skb, answer->origin);
	}

	skb->mark = MARK_ASKED;
	return bpf_redirect(skb->ifindex, BPF_F_INGRESS);
}

/* Notes the answer about a backend, and returns the tc verdict for its packet. */
__noinline int backend_answer_accept(struct __sk_buff *skb, const struct ip_addr *from, __u32 flags)
{
	struct nat_work *work = nat_scratch();
	struct origin_note *answer;
	bool is_reply;

	if (!work || !from)
		return TC_ACT_SHOT;
	is_reply = !question_key(skb, work);
	if (is_reply && !reply_key(skb, work))
		return TC_ACT_SHOT;
	if (answer_match(skb, work, from, is_reply ? NOTE_PENDING_REPLY : NOTE_PENDING))
		return TC_ACT_SHOT;

	answer = question_note_find(work, NOTE_ANSWERED, ANSWER_LIFETIME);
	if (answer && (flags & ANSWER_DENIED))
		answer->backend_allowed = 0;
	else if (answer)
		backend_set_allowed(answer);

	/* The sender's node has counted a denial. */
	if (flags & (ANSWER_DENIED | QUESTION_CUT))
		return TC_ACT_SHOT;
	if (is_reply)
		return reply_redirect(skb, work->link);
	if (!answer)
		return TC_ACT_SHOT;

	origin_replace(skb, answer->origin);
	skb->mark = MARK_ASKED;
	return bpf_redirect(work->link, BPF_F_INGRESS);
}
