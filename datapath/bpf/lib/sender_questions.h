/* The pod behind a node's address, in a packet that has come over the network.
 *
 * A pod's connection to a load balancer's IP does not take the tunnel, so it arrives from its node's
 * address, or from its own if that is not masqueraded. While a rule of the mesh denies pods, the receiver
 * sends such a SYN or datagram through the tunnel to the pod's node, which returns it with the sender; see
 * sent_packets.h. The packet then arrives on its link again, with a tag of origins.h. See
 * docs/develop/datapath.md#coexisting-with-netfilter. */
#pragma once

#include "addresses.h"
#include "alias_ranges.h"
#include "aliases.h"
#include "cilium.h"
#include "conn_tuple.h"
#include "drops.h"
#include "endpoints.h"
#include "external_frontends.h"
#include "host_addresses.h"
#include "identity.h"
#include "intercept.h"
#include "nat_packet.h"
#include "net.h"
#include "nodes.h"
#include "origins.h"
#include "peer_scope.h"
#include "pmtu.h"
#include "protocols.h"
#include "question_header.h"
#include "sent_packets.h"
#include "socket_state.h"
#include "tunnel.h"
#include "verdict.h"

/* The mark of a packet on an uplink whose tag is final. */
#define MARK_ASKED 0xca00000d

/* The address space whose entries lead from a node's addresses to the node, if it answers
 * questions; see ../../askednodes.go. */
#define SPACE_ASKED_NODES 0xfc
/* Takes the place of such an entry's identity if an egress rule of the node's cluster denies pods. */
#define ASKED_DENIES_EGRESS 1

/* A node counts as silent by the time that a SYN is retransmitted. */
#define SILENCE_LIMIT (SECOND * 9 / 10)
/* A flow's node is asked again after the first time. The answer holds until the second, because
 * conntrack reserves the tuple for 30 s. */
#define ANSWER_RENEWAL (10 * SECOND)
#define ANSWER_LIFETIME (25 * SECOND)
/* A flow's backend is named again after about a second, because it or the rules may change. In the
 * ticks of sent_packets.h. */
#define BACKEND_RENEWAL 60

/* Not inlined, like the next functions, to keep their map keys apart on the stack. */
static __noinline const struct address *asked_entry_at(const struct ip_addr *a)
{
	const struct address_key key = { .prefix_len = ADDRESS_FULL_PREFIX, .cluster = SPACE_ASKED_NODES, .address = *a };

	return bpf_map_lookup_elem(&addresses, &key);
}

/* Returns the address map's entry for another node's pod or pod CIDR, or NULL. The real IP behind an alias
 * has none, because it may be another machine's. A chained cluster knows its own pods by their addresses. */
static __noinline const struct address *pod_entry_at(const struct ip_addr *a)
{
	const struct address *address = address_lookup(a);

	if (!address || address->kind != ADDRESS_REMOTE || address->owner == chained_cluster)
		return NULL;
	return address->identity && identity_is_reserved(address->identity) ? NULL : address;
}

static __noinline const struct node *node_of_entry(const struct address *entry)
{
	return node_lookup(&entry->tunnel);
}

/* Returns the node that answers for a source address, or NULL. */
static __always_inline const struct node *asked_node_at(const struct ip_addr *a)
{
	const struct address *entry = asked_entry_at(a);
	const struct node *node;

	if (!entry) {
		entry = pod_entry_at(a);
		return entry && asked_entry_at(&entry->tunnel) ? node_of_entry(entry) : NULL;
	}

	/* A peer must not get another machine's packets by claiming its address. */
	node = node_of_entry(entry);
	if (!node || node_is_unproven(node))
		return NULL;
	return node->cluster == own_cluster || !(node->flags & NODE_RANGES) || node_is_at_address(node) ? node : NULL;
}

static __always_inline bool node_denies_egress(const struct node *node)
{
	const struct address *entry = asked_entry_at(&node->address);

	return entry && entry->identity == ASKED_DENIES_EGRESS;
}

static __noinline bool is_for_frontend(const struct nat_tuple *t)
{
	return outside_lookup(&t->dst, t->dport, t->protocol);
}

static __noinline bool is_in_pod_network(const struct ip_addr *a)
{
	const struct address *address = address_lookup(a);

	return (address && address->kind != ADDRESS_BLACKHOLE) || endpoint_lookup(a);
}

/* Reports whether a node's packet with the tuple work->key may lead from a pod to a pod. Pods'
 * own connections to a node's first addresses need no question. */
static __always_inline bool may_be_between_pods(struct __sk_buff *skb, struct nat_work *work, const struct node *node)
{
	const struct nat_tuple *t = &work->key;

	if ((ip_addr_is(&t->dst, &node_address) || ip_addr_is(&t->dst, &node_other)) &&
	    (node->cluster == own_cluster || !is_in_node_port_range(t->dport)))
		return false;
	if (is_for_frontend(t))
		return true;
	if (!chained_cluster)
		return false;

	/* Only netfilter knows its frontends. They have no sockets. */
	if (!is_host_address(&t->dst))
		return !is_in_pod_network(&t->dst);
	nat_tuple_reverse(&work->to, t);
	return !socket_state(skb, &work->to, OWN_NETNS, false);
}

/* Returns the note of a kind for work->key, if it is younger than a limit. */
static __always_inline struct origin_note *question_note_find(struct nat_work *work, __u8 kind, __u64 limit)
{
	struct origin_note *note;

	work->key.cluster = kind;
	note = bpf_map_lookup_elem(&origins, &work->key);
	return note && bpf_ktime_get_coarse_ns() - note->written < limit ? note : NULL;
}

static __noinline void question_note_add(struct nat_work *work, __u8 kind, __u64 origin, __u32 link)
{
	const struct origin_note note = { .written = bpf_ktime_get_coarse_ns(), .origin = origin, .link = link };

	work->key.cluster = kind;
	bpf_map_update_elem(&origins, &work->key, &note, BPF_ANY);
}

/* Returns the answer about an earlier datagram of the flow. Each SYN gets its own. */
static __always_inline const struct origin_note *earlier_answer(struct nat_work *work, __u64 limit)
{
	return work->key.protocol == IPPROTO_UDP ? question_note_find(work, NOTE_ANSWERED, limit) : NULL;
}

/* Reports whether the sender's node must allow the backend first; see backend_questions.h. */
static __always_inline bool backend_is_due(const struct origin_note *answer)
{
	return answer->needs_backend && (!answer->backend_allowed || sent_now() - answer->backend_allowed > BACKEND_RENEWAL);
}

static __always_inline void backend_set_allowed(struct origin_note *answer)
{
	answer->backend_allowed = sent_now() ?: 1;
}

/* Stands in for the answer that a packet with the tuple work->key will not get. If an egress rule may
 * deny its backend, it then reaches no pod until the node has allowed that. Other servers stay open. */
static __noinline void answer_presume(struct nat_work *work, const struct node *node)
{
	struct origin_note answer = { .origin = ORIGIN_UNKNOWN_POD, .needs_backend = true };

	/* An earlier answer must not expire before the packet has a backend. */
	if (!node_denies_egress(node) || earlier_answer(work, ANSWER_LIFETIME - SECOND))
		return;

	answer.written = bpf_ktime_get_coarse_ns();
	work->key.cluster = NOTE_ANSWERED;
	bpf_map_update_elem(&origins, &work->key, &answer, BPF_ANY);
}

/* Counts a question to a node, and reports whether that has stopped answering. */
static __noinline bool is_silent(const struct node *node)
{
	const struct nat_tuple key = { .src = node->address, .cluster = NOTE_SILENCE };
	const struct origin_note first = { .written = bpf_ktime_get_coarse_ns() };
	const struct origin_note *note = bpf_map_lookup_elem(&origins, &key);

	if (note)
		return first.written - note->written > SILENCE_LIMIT;

	bpf_map_update_elem(&origins, &key, &first, BPF_NOEXIST);
	return false;
}

static __noinline void end_silence(const struct ip_addr *node)
{
	const struct nat_tuple key = { .src = *node, .cluster = NOTE_SILENCE };

	bpf_map_delete_elem(&origins, &key);
}

/* Replaces a packet's tag with the result of a question. */
static __always_inline void origin_replace(struct __sk_buff *skb, __u64 origin)
{
	origin_clear(skb);
	origin_set(skb, origin);
}

/* Tags the packet with the tuple work->key according to an answer, which may be NULL. A datagram then
 * asks netfilter for its backend, if that is due; see held_netfilter.h. */
static __noinline void origin_from_answer(struct __sk_buff *skb, const struct nat_work *work, const struct origin_note *answer)
{
	__u64 origin = answer ? answer->origin : ORIGIN_UNKNOWN_POD;

	if (chained_cluster && !beside_cilium && answer && work->key.protocol == IPPROTO_UDP && backend_is_due(answer)) {
		if (!origin) /* A hidden pod is an outsider. */
			origin = origin_make(ORIGIN_TAGGED | ORIGIN_SUSPECTED | ORIGIN_ADDRESS, ip_addr_to_v4(&work->key.src));
		origin |= (__u64)ORIGIN_ASKS << 32;
	}
	origin_replace(skb, origin);
}

/* Lets a copy of a packet go on without an answer. */
static __always_inline bool send_ahead(struct __sk_buff *skb, struct nat_work *work)
{
	origin_from_answer(skb, work, earlier_answer(work, ANSWER_LIFETIME));
	skb->mark = MARK_ASKED;
	return !bpf_clone_redirect(skb, skb->ifindex, BPF_F_INGRESS);
}

/* Cuts a packet down to what its print covers. */
static __always_inline bool question_cut(struct __sk_buff *skb)
{
	const __u32 kept = (alias_transport(skb) >> 8) + UDP_HEADER_LEN + PRINTED_PAYLOAD;

	return skb->len <= kept || !bpf_skb_change_tail(skb, kept, 0);
}

/* Readies a question or an answer for the tunnel. Its addresses are the network's, so they get no alias. */
static __noinline bool question_prepare(struct __sk_buff *skb, const struct node *node, bool oversized)
{
	origin_clear(skb);
	skb->mark = 0;
	skb->priority = 0;
	return (node->mode == NODE_PLAIN || node->mode == NODE_WIREGUARD) && tunnel_set_key(skb, node, QUESTION_VNI, oversized);
}

/* Counts a question, and reports whether its packet would not return. Linux fragments only an IPv4
 * tunnel's packets. */
static __always_inline bool cannot_make_trip(struct __sk_buff *skb, const struct nat_work *work, const struct node *node)
{
	return is_silent(node) || (segment_len(skb, &work->headers) > node->mtu && !ip_addr_is_v4(&node->remote));
}

/* Notes the packet in the scratch space as pending, and sends it with a header. Returns the tc verdict. */
static __always_inline int question_transmit(struct __sk_buff *skb, struct nat_work *work, const struct node *node,
					     const struct question_header *header, enum note_space pending)
{
	const bool oversized = segment_len(skb, &work->headers) > node->mtu;
	__u64 mac = 0;

	if (bpf_skb_load_bytes(skb, 0, &mac, ETH_ALEN))
		return TC_ACT_SHOT;
	question_note_add(work, pending, mac, skb->ifindex);

	if ((header->flags & QUESTION_CUT) && !question_cut(skb))
		return TC_ACT_SHOT;
	if (bpf_skb_store_bytes(skb, 0, header, sizeof(*header), 0) || !question_prepare(skb, node, oversized))
		return TC_ACT_SHOT;
	return bpf_redirect(tunnel_ifindex, 0);
}

/* Turns the packet in the scratch space into a question about its sender. Returns the tc verdict. */
static __always_inline int question_send(struct __sk_buff *skb, struct nat_work *work, const struct node *node)
{
	struct question_header header = { .local = QUESTION_LOCAL_MAC, .kind = QUESTION };

	if (cannot_make_trip(skb, work, node)) {
		header.flags = QUESTION_CUT;
		answer_presume(work, node);
		if (!send_ahead(skb, work))
			return TC_ACT_SHOT;
	}
	return question_transmit(skb, work, node, &header, NOTE_PENDING);
}

/* Reports whether the stack could reassemble a SYN from a fragment that lacks the flags. */
static __always_inline bool hides_tcp_flags(struct __sk_buff *skb)
{
	const __u32 transport = alias_transport(skb);

	return (transport & 0xff) == IPPROTO_TCP && skb->len <= (transport >> 8) + TCP_FLAGS;
}

/* Fills in work->key. Returns false unless the packet is a SYN or a datagram. */
static __always_inline bool question_key(struct __sk_buff *skb, struct nat_work *work)
{
	__builtin_memset(&work->key, 0, sizeof(work->key));

	const int kind = origin_key(skb, &work->headers, &work->key);

	return kind == ORIGIN_SYN || (kind == ORIGIN_OTHER && work->key.protocol == IPPROTO_UDP);
}

/* Returns PASS if a packet on an uplink goes on, with any tag that it needs. */
__noinline int ask_for_sender(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	const struct origin_note *note;
	const struct node *node;

	if (!chained_cluster)
		origin_clear(skb);
	if (!work || skb->pkt_type != PACKET_HOST || packet_has_vlan(skb) || !packet_is_ip(skb) ||
	    !packet_parse(skb, &work->headers) || is_tcp_data(skb, &work->headers))
		return PASS;
	node = asked_node_at(&work->headers.src);
	if (!node)
		return PASS;

	if (!question_key(skb, work)) {
		if (hides_tcp_flags(skb))
			origin_replace(skb, ORIGIN_UNKNOWN_POD);
		return PASS;
	}

	/* The node may have named the sender unasked. */
	if (!may_be_between_pods(skb, work, node) || question_note_find(work, 0, ORIGIN_LIFETIME))
		return PASS;

	note = earlier_answer(work, ANSWER_RENEWAL);
	if ((!note || note->origin == ORIGIN_UNKNOWN_POD) && node->mode != NODE_CLOSED)
		return question_send(skb, work, node);

	if (!note) {
		answer_presume(work, node);
		note = earlier_answer(work, ANSWER_LIFETIME);
	}
	origin_from_answer(skb, work, note);
	return PASS;
}

/* Reports whether a packet on an uplink must pass ask_for_sender. */
static __always_inline bool may_need_question(struct __sk_buff *skb)
{
	if (skb->mark != MARK_ASKED)
		return senders_are_asked();

	skb->mark = 0;
	return false;
}

/* Not inlined, to keep its map keys out of the deepest calls. Returns a peer's pod's address as this
 * node knows it, or 0 unless the address map has that identity there, on that node. */
static __noinline __be32 local_address_of(const struct node *node, __u32 identity, __be32 real)
{
	struct ip_addr pod = ip_addr_v4(real);
	const struct node_aliases *entry;
	const struct address *address;

	if (node->flags & NODE_RANGES)
		range_map(node->cluster, VIEW_LOCAL, &pod);
	else if ((node->flags & NODE_ALIASED) && (entry = aliases_of(&node->address)))
		pod = ip_addr_v4(real ^ ip_addr_to_v4(&entry->v4.real) ^ ip_addr_to_v4(&entry->v4.local));

	address = address_lookup(&pod);
	return address && address->identity == identity && ip_addr_equal(&address->tunnel, &node->address)
		       ? ip_addr_to_v4(&pod)
		       : 0;
}

/* Returns the origin that an answer names. A node can name only its own cluster's pods. */
static __always_inline __u64 answer_origin(const struct nat_work *work, const struct node *node, __u16 named, __be32 v4)
{
	const __u32 identity = identity_in_cluster(named, node->cluster);

	if (identity_is_reserved(named))
		return named == IDENTITY_HOST ? 0 : ORIGIN_UNKNOWN_POD;
	if (!(setting(SETTING_ORIGINS) & ORIGINS_OF_OUTSIDERS) || node->cluster == own_cluster ||
	    work->headers.version != 4 || v4 == ip_addr_to_v4(&work->key.src))
		return origin_make(ORIGIN_TAGGED | ORIGIN_SUSPECTED, identity);

	/* The pod is masqueraded. Rules may deny the node's address too, and only the pod's address leads to both. */
	v4 = local_address_of(node, identity, v4);
	return v4 ? origin_make(ORIGIN_TAGGED | ORIGIN_SUSPECTED | ORIGIN_ADDRESS, v4) : ORIGIN_UNKNOWN_POD;
}

/* Restores a packet with the tuple work->key that a node has returned, and sets work->link to where it
 * continues. Returns 0 or an enum drop_reason. */
static __always_inline int answer_match(struct __sk_buff *skb, struct nat_work *work, const struct ip_addr *from,
					enum note_space kind)
{
	const struct node *node = asked_node_at(&work->key.src);
	const struct origin_note *pending;
	__u64 mac;

	if (!node || !ip_addr_equal(&node->address, from))
		return DROP_FOREIGN_IDENTITY;

	/* Any other packet has not passed the network's firewalls. */
	pending = question_note_find(work, kind, ORIGIN_LIFETIME);
	if (!pending)
		return DROP_NO_CONNECTION;
	work->link = pending->link;
	mac = pending->origin;
	if (bpf_skb_store_bytes(skb, 0, &mac, ETH_ALEN, 0))
		return DROP_MALFORMED;

	end_silence(&node->address);
	return 0;
}

/* Notes an answer about work->key, and tags its packet. One without a sender leaves the flow what it was. */
static __noinline void answer_apply(struct __sk_buff *skb, struct nat_work *work, __u64 origin, bool needs_backend)
{
	struct origin_note answer = { .written = bpf_ktime_get_coarse_ns(), .origin = origin, .needs_backend = needs_backend };
	const struct origin_note *earlier = earlier_answer(work, ANSWER_LIFETIME);
	/* In chained mode, the note spares the SYN-ACK its question. */
	const bool is_needed = work->key.protocol == IPPROTO_UDP || needs_backend || chained_cluster;

	if (earlier && origin == ORIGIN_UNKNOWN_POD && earlier->origin != origin) {
		origin_from_answer(skb, work, earlier);
		return;
	}
	if (earlier)
		answer.backend_allowed = earlier->backend_allowed;

	/* It replaces a presumed answer in any case. */
	work->key.cluster = NOTE_ANSWERED;
	bpf_map_update_elem(&origins, &work->key, &answer, is_needed ? BPF_ANY : BPF_EXIST);
	origin_from_answer(skb, work, &answer);
}

/* Notes an answer about a sender, and restores its packet, which continues on work->link unless that is 0.
 * Returns 0 or an enum drop_reason. */
__noinline int answer_accept(struct __sk_buff *skb, const struct ip_addr *from)
{
	const struct node *node = from ? node_lookup(from) : NULL;
	struct nat_work *work = nat_scratch();
	struct question_header header;
	bool needs_backend;
	int reason;

	if (!work || !from || !node || bpf_skb_load_bytes(skb, 0, &header, sizeof(header)) || !question_key(skb, work))
		return DROP_MALFORMED;
	reason = answer_match(skb, work, from, NOTE_PENDING);
	if (reason)
		return reason;
	if (header.flags & QUESTION_CUT)
		work->link = 0;

	/* Within a chained cluster, origins.h names the backends. */
	needs_backend = (header.flags & ANSWER_NEEDS_BACKEND) && node->cluster != chained_cluster;
	answer_apply(skb, work, answer_origin(work, node, bpf_ntohs(header.identity), header.v4), needs_backend);
	skb->mark = MARK_ASKED;
	return 0;
}

/* Turns a node's question into its answer. Returns 0 or an enum drop_reason. */
__noinline int question_answer(struct __sk_buff *skb, const struct ip_addr *from)
{
	const struct node *node = from ? node_lookup(from) : NULL;
	struct nat_work *work = nat_scratch();
	struct question_header *header;
	struct ip_addr pod = {};
	__u32 sender;

	if (!work || !node)
		return DROP_UNKNOWN_NODE;

	/* A hidden pod is the external client that it is without the mesh. */
	sender = sent_packet_sender(skb, &pod);
	if (!identity_is_reserved(sender) && scope_hides(node->cluster, sender))
		sender = IDENTITY_HOST;

	header = packet_at(skb, 0, sizeof(*header));
	if (!header)
		return DROP_MALFORMED;
	header->kind = ANSWER;
	if (!(header->flags & QUESTION_BACKEND)) {
		header->identity = bpf_htons(sender);
		header->v4 = identity_is_reserved(sender) ? 0 : ip_addr_to_v4(&pod);
	}

	return question_prepare(skb, node, segment_len(skb, &work->headers) > node->mtu) ? 0 : DROP_NO_TUNNEL;
}
