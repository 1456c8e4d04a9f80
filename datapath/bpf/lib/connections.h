/* The connections of pods that have a policy. Each is judged as its first packet was, by
 * the policies of now: so answers need no rule, and end when the permission does. */
#pragma once

#include "client.h"
#include "flows.h"
#include "gateway.h"
#include "l7.h"
#include "own.h"
#include "podside.h"
#include "rules.h"
#include "scope.h"
#include "services.h"
#include "transport.h"
#include "tunnel.h"

#define CONNECTIONS_MAX (128 * 1024)

/* A verdict holds for so long, unless the pod gets another set: labels change too. */
#define VERDICT_FOR (SECOND / 10)
/* After so long what comes is no answer any more. TCP knows that by itself. */
#define CONNECTION_IDLE (180 * SECOND)

/* Two pods of a node may have the same connection. */
struct link_tuple {
	struct nat_tuple tuple;
	__u32 link;
};

struct connection {
	struct question question;
	__u64 set; /* that it was judged by, */
	__u64 judged; /* and when, in ns since the node started, plus JUDGED_AUTHENTICATED */
	__u64 allowed; /* when it last was */
	__u32 verdict;
	__u32 masqueraded; /* not 0: it only seems to be the node's */
};

/* The connection was allowed by a rule that requires authentication. The pinned maps
 * have no spare field. A release without this bit reads it as an expired verdict,
 * and overwrites it. */
#define JUDGED_AUTHENTICATED (1ULL << 63)

static __always_inline bool requires_authentication(const struct connection *c)
{
	return c->judged & JUDGED_AUTHENTICATED;
}

/* By the tuple of the packets that the pod sends. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, CONNECTIONS_MAX);
	__type(key, struct link_tuple);
	__type(value, struct connection);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_conns SEC(".maps");

enum denial {
	DENIAL_DROPPED = 1,
	DENIAL_AUDITED,
	DENIAL_SAID, /* by the proxy */
	DENIAL_SAID_AUDITED,
};

/* What was denied. The agent finds out by which policy when somebody asks. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, FLOWS_MAX / 4);
	__type(key, struct sighting_key);
	__type(value, struct flow);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_denials SEC(".maps");

/* What the programs know while they have one packet, as the stack has no room for it. */
struct trial {
	struct subject subject;
	struct connection fresh; /* of a packet that has none yet */
	__u64 now;
	struct transport packet;
	struct ip_addr pod;
	__u32 link;
	__u32 direction; /* of the packet */
	__u32 sender; /* of one that goes to the pod */
	__u32 claimed; /* the sender, if the packet is from the connection's other end; else 0 */
	__u32 allowed; /* the peer's identity that the verdict is for, or 0 */
	/* For flows: */
	__u32 authenticated; /* not 0: authentication is required, and the sender was verified */
	struct question asked; /* if one of the next two is set */
	__u32 denial; /* enum denial, or 0 */
	__u32 first; /* not 0: the packet's connection was judged for the first time */
};

#define NODE_ADDRESSES_MAX (64 * 1024)

/* Identities of the nodes' secondary addresses, such as ExternalIPs. They are
 * not in the address map, which would route them through the tunnel. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, NODE_ADDRESSES_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct own_address);
	__type(value, __u32);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_nodes SEC(".maps");

static __always_inline const __u32 *node_identity_at(const struct ip_addr *a)
{
	const struct own_address key = { .address = *a };

	return bpf_map_lookup_elem(&policy_nodes, &key);
}

/* Returns who has an address: 0 for a pod that is not known. */
__noinline int identity_at(const struct ip_addr *a)
{
	const struct address *address;
	const struct endpoint *ep;
	const __u32 *node;

	if (!a)
		return 0;
	if (ip_addr_is(a, &node_address) || ip_addr_is(a, &node_other) || is_pod_side(a) || own_has(a))
		return IDENTITY_HOST;
	ep = endpoint_lookup(a);
	if (ep && !numbered_cluster)
		return ep->identity;
	address = address_lookup(a);
	/* An endpoint outlives its pod while the agent is down. */
	if (ep && !(address && address->learned))
		return ep->identity;
	if (address && address->identity)
		return address->identity;
	node = node_identity_at(a);
	if (node)
		return *node;
	return address ? 0 : IDENTITY_WORLD;
}

/* The node as a subject of policies: see firewall.h. */
#define NODE_LINK 1

/* Reports whether an address is the real one of a node that the address map has by an
 * alias. Only a peer says so, which is enough for the node's own firewall, where the
 * mesh's ports must stay open. For pods the address remains in the world. */
static __always_inline bool is_aliased_node(const struct ip_addr *a)
{
	const struct node *node = node_lookup(a);

	return node && (node->flags & NODE_RANGES);
}

/* Returns the identity that an outgoing connection leads to. A Gateway's virtual IP
 * has one only as a destination, since anybody can send from it. */
__noinline int destination_identity(const struct question *q)
{
	if (!q)
		return 0;
	if (q->protocol == IPPROTO_TCP && gateway_is_used() && gateway_port_kind(&q->peer.address, q->port) == GATEWAY_VIRTUAL)
		return IDENTITY_INGRESS;
	if (q->peer.link == NODE_LINK && is_aliased_node(&q->peer.address))
		return IDENTITY_REMOTE_NODE;
	return identity_at(&q->peer.address);
}

/* Of a service with more backends in a group, the proxy alone says that none is allowed. */
#define BACKENDS_JUDGED 32

/* Judges the backend in a slot; below 0: there is none. Replies come from the Service's
 * address and not from the backend, so they cannot be authenticated. */
__noinline int slot_judge(__u64 set, struct question *q, const struct slot_key *at)
{
	const struct backend *backend;
	struct slot_key slot;
	const __u32 *number;

	if (!q || !at)
		return -1;
	slot = *at;
	number = bpf_map_lookup_elem(&slots, &slot);
	backend = number ? bpf_map_lookup_elem(&backends, number) : NULL;
	if (!backend)
		return -1;
	q->peer.address = backend->address;
	q->identity = identity_at(&q->peer.address);
	q->port = bpf_ntohs(backend->port);
	return set_judge(set, q) & ~VERDICT_FLAGS;
}

/* As set_judge, in chained mode. A packet still has a cluster IP if its socket
 * predates the policy or is not in this kernel. kube-proxy may pick any backend
 * for it, so all of them have to be allowed. */
__noinline int cluster_ip_judge(__u64 set, struct question *q)
{
	const struct frontend *frontend = NULL;
	struct slot_key slot = {};

	if (!q)
		return VERDICT_DENY;
	if (q->direction == EGRESS && set != NO_SET)
		frontend = frontend_lookup(&q->peer.address, bpf_htons(q->port), q->protocol);
	if (!frontend)
		return set_judge(set, q);
	slot.service = frontend->service;
	for (int i = 0; i <= BACKENDS_JUDGED; i++, slot.index++) {
		const int verdict = slot_judge(set, q, &slot);

		if (verdict < 0)
			return i ? VERDICT_ALLOW : set_judge(set, q);
		if (verdict != VERDICT_ALLOW)
			break;
	}
	return VERDICT_DENY;
}

/* As set_judge. A service that is balanced at L7 is allowed if one of its backends is, and
 * the proxy chooses among those. If none is, q is left to be about one of them. */
__noinline int question_judge(__u64 set, struct question *q)
{
	const struct frontend *frontend = NULL;
	struct slot_key slot = {};
	bool any = false;

	if (!q)
		return VERDICT_DENY;
	if (q->direction == EGRESS && l7_has_address(&q->peer.address))
		frontend = frontend_lookup(&q->peer.address, bpf_htons(q->port), q->protocol);
	if (!frontend || !frontend_is_l7(frontend, q->protocol))
		return set_judge(set, q);
	slot.service = frontend->service;
	for (int i = 0; i < BACKENDS_JUDGED; i++) {
		const int verdict = slot_judge(set, q, &slot);

		if (verdict > VERDICT_DENY)
			break;
		slot.index++;
		if (verdict == VERDICT_DENY) {
			any = true;
			continue;
		}
		slot.index = 0;
		if (++slot.group == GROUPS)
			return any ? VERDICT_DENY : VERDICT_ALLOW;
	}
	return VERDICT_ALLOW;
}

/* It is a function so that its key is not on the stack of the deepest calls. */
static __noinline bool is_for_proxy(const struct question *q)
{
	return numbered_cluster && l7_has_address(&q->peer.address);
}

/* As in_scope. A relayed client has come through the tunnel, whatever its address. */
static __always_inline bool question_in_scope(__u32 scope, const struct question *q)
{
	return (q->began & SOURCE_RELAYED) || in_scope(scope, &q->peer.address);
}

static __always_inline int scoped_judge(__u64 set, __u32 scope, struct question *q)
{
	if (!chained_cluster)
		return question_judge(set, q);
	if (!question_in_scope(scope, q))
		return VERDICT_ALLOW;
	return is_for_proxy(q) ? question_judge(set, q) : cluster_ip_judge(set, q);
}

__noinline int denial_note(struct trial *t, const struct question *q, __u32 denial)
{
	struct sighting_key key = {};

	if (!t || !q)
		return 0;
	t->asked = *q;
	t->denial = denial;
	key.pod = t->pod;
	key.pod_identity = t->subject.identity;
	key.peer = q->peer.address;
	key.peer_identity = q->identity;
	key.port = q->port;
	key.protocol = q->protocol;
	key.direction = q->direction;
	key.denial = denial;
	flow_add(&policy_denials, &key);
	return 0;
}

/* Reports whether the packet's sender may be the other end of a connection that requires
 * authentication, and records a denial if not. A rejected sender does not change the
 * connection, so it cannot disturb the real peer.
 *
 * The identity is enough: from_overlay accepts a pod's identity only from the node that
 * owns the source address, by that node's tunnel mode, which is_authenticated checks. */
__noinline int sender_verify(struct trial *t, const struct connection *c)
{
	struct question *q;

	if (!t || !c)
		return false;
	/* If the address map agrees, the labels have changed, and the usual rules apply. */
	if (!t->claimed || t->claimed == c->question.identity || t->claimed == identity_at(&c->question.peer.address))
		return true;
	q = &t->asked;
	*q = c->question;
	q->identity = t->claimed;
	if (set_judge(t->subject.set, q) & VERDICT_AUTHENTICATED)
		return true;
	denial_note(t, q, DENIAL_DROPPED);
	return false;
}

/* Returns a connection's verdict, from its cache if that is still valid. */
__noinline int connection_judge(struct trial *t, struct connection *c)
{
	struct question q;
	__u32 sender;
	int verdict;

	if (!t || !c)
		return VERDICT_DENY;
	if (c->masqueraded) {
		c->allowed = t->now;
		return VERDICT_ALLOW;
	}
	sender = t->claimed;
	/* Nodes answer for services, and pass the world's answers on. */
	if (c->question.direction == EGRESS && identity_is_reserved(sender))
		sender = 0;
	/* The kernel sends the last packets of a closed socket, which has no owner by then. */
	if (c->question.identity == IDENTITY_INGRESS && c->question.protocol == IPPROTO_TCP && !t->packet.begins &&
	    (sender == IDENTITY_HOST || sender == IDENTITY_REMOTE_NODE))
		sender = 0;
	if (c->verdict != VERDICT_DENY && c->set == t->subject.set && t->now - (c->judged & ~JUDGED_AUTHENTICATED) < VERDICT_FOR &&
	    (!sender || sender == c->question.identity))
		return c->verdict;
	if (sender)
		c->question.identity = sender;
	else if (c->question.direction == EGRESS)
		c->question.identity = destination_identity(&c->question);
	q = c->question;
	verdict = scoped_judge(t->subject.set, t->subject.scope & SCOPE_ENFORCED(q.direction), &q);
	/* A denial keeps the requirement, or the next sender could be allowed without it. */
	if (verdict == VERDICT_DENY ? requires_authentication(c) : verdict & VERDICT_AUTHENTICATED)
		c->judged = t->now | JUDGED_AUTHENTICATED;
	else
		c->judged = t->now;
	/* A direct connection is not cut because the pod resolves a name with L7
	 * rules to the same address. It is if the rules change. */
	if ((verdict & VERDICT_BY_NAME) && c->verdict == VERDICT_ALLOW && c->set == t->subject.set)
		verdict = VERDICT_ALLOW;
	verdict &= ~VERDICT_FLAGS;
	c->verdict = verdict;
	c->set = t->subject.set;
	if (verdict == VERDICT_DENY) {
		denial_note(t, &q, DENIAL_DROPPED);
		return verdict;
	}
	c->allowed = t->now;
	if (t->subject.audited == NO_SET)
		return verdict;
	q = c->question;
	switch (scoped_judge(t->subject.audited, t->subject.scope & SCOPE_AUDITED(q.direction), &q) & ~VERDICT_FLAGS) {
	case VERDICT_DENY:
		denial_note(t, &q, DENIAL_AUDITED);
		break;
	case VERDICT_PROXY:
		/* The proxy knows no scopes, and would enforce the primary plugin's policies. */
		if (t->subject.set != NO_SET && !question_in_scope(t->subject.scope & SCOPE_ENFORCED(q.direction), &q))
			break;
		/* The proxy counts too, but a connection that is open would be cut for it. */
		if (t->packet.begins || q.protocol == IPPROTO_UDP)
			return VERDICT_PROXY;
	}
	return verdict;
}

/* Returns a connection's verdict. The sender is its peer's identity if the packet says that,
 * else 0. It is inline to add no frame to the deepest calls. */
static __always_inline enum verdict connection_verdict(struct trial *t, struct connection *c, __u32 sender)
{
	enum verdict verdict;

	t->claimed = t->packet.n.quoted ? 0 : sender; /* Any router may send an ICMP error. */
	if (requires_authentication(c) && !sender_verify(t, c))
		return VERDICT_DENY;
	verdict = connection_judge(t, c);
	t->allowed = c->question.identity;
	if (!requires_authentication(c) || verdict == VERDICT_DENY || !t->claimed)
		return verdict;
	/* Again, because the requirement may be new. */
	t->authenticated = t->claimed == c->question.identity;
	return t->authenticated || sender_verify(t, c) ? verdict : VERDICT_DENY;
}

/* Returns the state of the pod's socket that gets packets with a tuple, from any port
 * unless exact; 0: it has none. */
__noinline int socket_state(struct __sk_buff *skb, const struct nat_tuple *out, int netns, int exact)
{
	struct bpf_sock_tuple tuple = {};
	__u32 size = sizeof(tuple.ipv6);
	struct bpf_sock *socket;
	int state;

	if (!out || netns == NO_NETNS)
		return 0;
	if (ip_addr_is_v4(&out->src)) {
		size = sizeof(tuple.ipv4);
		tuple.ipv4.saddr = ip_addr_to_v4(&out->dst);
		tuple.ipv4.daddr = ip_addr_to_v4(&out->src);
		tuple.ipv4.sport = exact ? out->dport : 0;
		tuple.ipv4.dport = out->sport;
	} else {
		__builtin_memcpy(tuple.ipv6.saddr, &out->dst, sizeof(out->dst));
		__builtin_memcpy(tuple.ipv6.daddr, &out->src, sizeof(out->src));
		tuple.ipv6.sport = exact ? out->dport : 0;
		tuple.ipv6.dport = out->sport;
	}
	if (out->protocol == IPPROTO_TCP) {
		socket = bpf_skc_lookup_tcp(skb, &tuple, size, netns, 0);
		if (!socket)
			return 0;
		state = socket->state;
		bpf_sk_release(socket);
		/* Keeps the compiler from using one load for both kinds of sockets, which the verifier refuses. */
		asm volatile("%0 &= 0xff" : "+r"(state));
		return state;
	}
	socket = bpf_sk_lookup_udp(skb, &tuple, size, netns, 0);
	if (!socket)
		return 0;
	state = socket->state;
	bpf_sk_release(socket);
	return state;
}

#define FIRST_EPHEMERAL_PORT 32768

/* Returns who has begun a connection that is not known, since it is older than the pod's
 * first policy or was pushed out of the map. The pod's own sockets say it. */
static __always_inline enum direction connection_origin(struct __sk_buff *skb, struct trial *t, const struct nat_tuple *out)
{
	const bool tcp = out->protocol == IPPROTO_TCP;
	const __u16 own = bpf_ntohs(out->sport);
	int state;

	if (t->packet.begins || t->packet.alone || (!tcp && (out->protocol != IPPROTO_UDP || t->direction == EGRESS)))
		return t->direction;
	state = socket_state(skb, out, t->subject.netns, true);
	if (!state || state == BPF_TCP_LISTEN || state == BPF_TCP_CLOSE) {
		t->packet.alone = tcp;
		return t->direction;
	}
	if (state == BPF_TCP_SYN_SENT)
		return EGRESS;
	if (socket_state(skb, out, t->subject.netns, false))
		return INGRESS;
	return own >= FIRST_EPHEMERAL_PORT || own > bpf_ntohs(out->dport) ? EGRESS : INGRESS;
}

/* Reports whether a client has a source address that a node uses for others:
 * that of its NAT and proxies or, in chained mode, one to which kube-proxy
 * masquerades. The first two addresses of a pod CIDR are never a pod's. */
__noinline int source_is_hidden(const struct question *q)
{
	const struct address *address;
	__u32 host, host_bits;

	if (!q || q->direction != INGRESS)
		return false;
	if (is_pod_side(&q->peer.address) ||
	    (q->identity == IDENTITY_WORLD && identity_at(&q->peer.address) == IDENTITY_HOST))
		return true;
	address = address_lookup(&q->peer.address);
	if (!address || address->kind != ADDRESS_REMOTE || address->identity)
		return false;
	host = bpf_ntohl(ip_addr_to_v4(&q->peer.address)); /* the last 32 bits, in either family */
	host_bits = ADDRESS_FULL_PREFIX - address->prefix_len;
	return (host_bits < 32 ? host & ((1U << host_bits) - 1) : host) < 2;
}

static __always_inline bool is_from_tunnel(const struct __sk_buff *skb, const struct trial *t)
{
	return t->direction == INGRESS && skb->ifindex == tunnel_ifindex;
}

/* Gives a connection the address of its client, if another node has relayed the
 * packet. Every packet counts, since that node reuses its ports. Returns 0. */
__noinline int connection_relay(struct __sk_buff *skb, const struct trial *t, struct connection *c)
{
	__u32 flags = SOURCE_RELAYED;
	struct ip_addr client;
	struct question *q;

	if (!t || !c || c->question.direction != INGRESS)
		return 0;
	q = &c->question;
	switch (client_read(skb, &client)) {
	case CLIENT_KNOWN:
		break;
	case CLIENT_UNKNOWN:
		if (q->began & SOURCE_RELAYED)
			return 0;
		client = q->peer.address;
		flags |= SOURCE_HIDDEN;
		break;
	default:
		return 0;
	}
	if (!identity_is_reserved(t->sender) && !is_verified(&t->packet.n.own.src))
		flags |= SOURCE_UNVERIFIED;
	if ((q->began & SOURCE_FLAGS) == flags && ip_addr_equal(&q->peer.address, &client))
		return 0;
	q->peer.address = client;
	q->began = (q->began & ~SOURCE_FLAGS) | flags;
	c->verdict = VERDICT_DENY; /* which is never cached */
	return 0;
}

/* Returns the verdict on a packet. If it is to go through the proxy, t->fresh is its connection. */
static __always_inline enum verdict connection_follow(struct __sk_buff *skb, struct trial *t, struct link_tuple *key)
{
	const struct nat_packet *n = &t->packet.n;
	struct question *q = &t->fresh.question;
	struct connection *c;
	enum verdict verdict;

	key->tuple = t->direction == EGRESS ? n->tuple : nat_turn_round(&n->tuple);
	c = t->packet.begins ? NULL : bpf_map_lookup_elem(&policy_conns, key);
	if (c && (key->tuple.protocol == IPPROTO_TCP || t->now < c->allowed + CONNECTION_IDLE)) {
		if (is_from_tunnel(skb, t))
			connection_relay(skb, t, c);
		verdict = connection_verdict(t, c, t->sender);
		if (verdict == VERDICT_PROXY)
			t->fresh = *c;
		return verdict;
	}
	t->fresh.verdict = VERDICT_DENY;
	t->fresh.judged = 0;
	q->direction = connection_origin(skb, t, &key->tuple);
	q->peer.link = t->link;
	q->peer.address = t->direction == EGRESS ? n->own.dst : n->own.src;
	q->identity = t->direction == INGRESS ? t->sender : identity_at(&q->peer.address);
	q->began = t->now / SECOND;
	q->protocol = t->packet.protocol;
	q->port = is_icmp(q->protocol) ? t->packet.type : bpf_ntohs(q->direction == EGRESS ? key->tuple.dport : key->tuple.sport);
	if (source_is_hidden(q))
		q->began |= SOURCE_HIDDEN;
	if (is_from_tunnel(skb, t))
		connection_relay(skb, t, &t->fresh);
	verdict = connection_verdict(t, &t->fresh, t->sender);
	if (!t->denial) {
		t->asked = *q;
		t->first = !t->packet.alone;
	}
	if (verdict == VERDICT_ALLOW && !t->packet.alone)
		bpf_map_update_elem(&policy_conns, key, &t->fresh, BPF_ANY);
	return verdict;
}
