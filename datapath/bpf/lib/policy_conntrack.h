/* Connection tracking for pods with a policy. Every packet is evaluated as its
 * connection's first packet would be under the current policies. Replies therefore need
 * no rule, and a connection ends when its permission does. */
#pragma once

#include "addresses.h"
#include "alias_ranges.h"
#include "client_tag.h"
#include "conn_ledger.h"
#include "conn_table.h"
#include "conn_tuple.h"
#include "drops.h"
#include "endpoints.h"
#include "flow_stats.h"
#include "gateway.h"
#include "host_addresses.h"
#include "identity.h"
#include "l7.h"
#include "nat_packet.h"
#include "net.h"
#include "nodes.h"
#include "origins.h"
#include "pod_side.h"
#include "pod_tag.h"
#include "policy_clients.h"
#include "policy_guards.h"
#include "policy_origins.h"
#include "policy_parse.h"
#include "policy_rules.h"
#include "policy_scope.h"
#include "policy_table.h"
#include "services.h"
#include "socket_state.h"
#include "tunnel.h"

/* How long a verdict is cached, unless the pod gets another rule set. It must expire
 * because peers' labels change too. */
#define VERDICT_TTL (SECOND / 10)

enum denial {
	DENIAL_DROPPED = 1,
	DENIAL_AUDITED,
	DENIAL_PROXY, /* reported by the proxy */
	DENIAL_PROXY_AUDITED,
};

/* Denied connections. The agent determines the responsible policy on request. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, FLOWS_MAX / 4);
	__type(key, struct sighting_key);
	__type(value, struct flow);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_denials SEC(".maps");

/* The state of one packet's evaluation. It is too large for the stack. */
struct evaluation {
	struct subject subject;
	struct connection fresh; /* for a packet without a tracked connection */
	struct question asked; /* connection_evaluate's copy, which an evaluation may change */
	__u64 now;
	__u64 stamp; /* for policy_cache.h */
	__u64 origin; /* chained mode: of an incoming packet whose source hides it, or 0 */
	struct transport packet;
	struct ip_addr pod;
	__u32 link;
	__u32 direction; /* of the packet */
	__u32 sender; /* identity, for ingress */
	__u32 sender_flags; /* SENDER_FLAGS */
	__u32 claimed; /* the sender, if the packet is from the connection's other end; else 0 */
	__u32 allowed; /* the peer's identity that the verdict is for, or 0 */
	__u32 verifies_senders; /* set if the connection requires authentication */
	__u32 awaited; /* for policy_cache.h: the directions whose next packet changes the state */
	__u32 lane; /* of a fresh connection; see conn_lane_of */
	__u32 checked; /* SOURCE_CHECKED if a packet to a pod has the mark of checked.h */
	__u32 refused; /* set if only a guard denies the connection */
	/* Chained mode: */
	__u32 carried; /* set if the primary plugin does not see the packet, so all policies apply */
	__u32 unprotected; /* set if that plugin carries it between nodes, so it proves no identity */
	__u32 left; /* set if Cilium's ClusterMesh carries it, and enforces the policies */
	/* For flows: */
	__u32 authenticated; /* set if authentication is required, and the sender was verified */
	struct question reported; /* valid if denial or first is set */
	__u32 denial; /* enum denial, or 0 */
	__u32 first; /* set if the connection was evaluated for the first time */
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

/* Returns the identity at an address, or 0 for an unknown pod. */
__noinline int identity_at(const struct ip_addr *a)
{
	const struct address *address;
	const struct endpoint *ep;
	const __u32 *node;

	if (!a)
		return 0;
	if (ip_addr_is(a, &node_address) || ip_addr_is(a, &node_other) || is_pod_side(a) || host_has_address(a))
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

/* The host's key in policy_subjects; see host_firewall.h. */
#define NODE_LINK 1

/* Reports whether an address is the real address of a node that the address map holds
 * under an alias. That is only a peer's claim, which is enough for the host firewall,
 * where the mesh's ports must stay open. For pods, the address remains "world". */
static __always_inline bool is_aliased_node(const struct ip_addr *a)
{
	const struct node *node = node_lookup(a);

	return node && (node->flags & NODE_RANGES);
}

/* Returns the identity of an outgoing connection's destination. A Gateway's virtual IP
 * has an identity only as a destination, since anyone can send from it. */
__noinline int destination_identity(const struct question *q)
{
	if (!q)
		return 0;
	if (q->protocol == IPPROTO_TCP && gateway_is_used() &&
	    gateway_port_kind(&q->peer.address, q->port) == GATEWAY_VIRTUAL)
		return IDENTITY_INGRESS;
	if (q->peer.link == NODE_LINK && is_aliased_node(&q->peer.address))
		return IDENTITY_REMOTE_NODE;
	return identity_at(&q->peer.address);
}

/* If a Service has more backends than this, only the proxy can determine that none is allowed. */
#define BACKENDS_EVALUATED 32

/* Evaluates the backend in a slot, or returns a negative number if there is none.
 * Replies come from the Service's address and not from the backend, so they cannot be
 * authenticated. */
__noinline int slot_evaluate(__u64 set, struct question *q, const struct slot_key *at)
{
	const struct backend *backend;
	struct slot_key slot;
	const __u32 *number;

	if (!q || !at)
		return -1;
	slot = *at;
	number = lazy_lookup(&slots_slot, &slot);
	backend = number ? lazy_lookup(&backends_slot, number) : NULL;
	if (!backend)
		return -1;
	q->peer.address = backend->address;
	q->identity = identity_at(&q->peer.address);
	q->port = bpf_ntohs(backend->port);
	return ruleset_evaluate(set, q) & ~VERDICT_FLAGS;
}

/* Like ruleset_evaluate, for chained mode. A packet still has a cluster IP if its
 * socket predates the policy or is not in this kernel. kube-proxy may pick any backend
 * for it, so all of them have to be allowed. */
__noinline int cluster_ip_evaluate(__u64 set, struct question *q)
{
	const struct frontend *frontend = NULL;
	struct slot_key slot = {};

	if (!q)
		return VERDICT_DENY;
	if (q->direction == EGRESS && set != NO_SET)
		frontend = frontend_lookup(&q->peer.address, bpf_htons(q->port), q->protocol);
	if (!frontend)
		return ruleset_evaluate(set, q);
	slot.service = frontend->service;
	for (int i = 0; i <= BACKENDS_EVALUATED; i++, slot.index++) {
		const int verdict = slot_evaluate(set, q, &slot);

		if (verdict < 0)
			return i ? VERDICT_ALLOW : ruleset_evaluate(set, q);
		if (verdict != VERDICT_ALLOW)
			break;
	}
	return VERDICT_DENY;
}

/* Like ruleset_evaluate, but an L7 Service is allowed if any of its backends is, and
 * the proxy chooses among those. If none is, q is left describing one of them. */
__noinline int l7_service_evaluate(__u64 set, struct question *q)
{
	const struct frontend *frontend = NULL;
	struct slot_key slot = {};
	bool any = false;

	if (!q)
		return VERDICT_DENY;
	if (q->direction == EGRESS && l7_has_address(&q->peer.address))
		frontend = frontend_lookup(&q->peer.address, bpf_htons(q->port), q->protocol);
	if (!frontend || !frontend_is_l7(frontend, q->protocol))
		return ruleset_evaluate(set, q);
	slot.service = frontend->service;
	for (int i = 0; i < BACKENDS_EVALUATED; i++) {
		const int verdict = slot_evaluate(set, q, &slot);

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

/* Not inlined, to keep its map key out of the deepest calls. */
static __noinline bool is_for_proxy(const struct question *q)
{
	return l7_has_address(&q->peer.address);
}

/* Like in_scope, but also for clients that have bypassed the primary plugin, whatever their address. */
static __always_inline bool question_in_scope(__u32 scope, const struct question *q)
{
	return (q->began & (SOURCE_RELAYED | SOURCE_CARRIED)) || in_scope(scope, &q->peer.address);
}

static __always_inline int scoped_evaluate(__u64 set, __u32 scope, struct question *q)
{
	if (chained_cluster && !question_in_scope(scope, q))
		return VERDICT_ALLOW;
	if (q->direction == INGRESS)
		return client_evaluate(set, q);
	return !chained_cluster || is_for_proxy(q) ? l7_service_evaluate(set, q) : cluster_ip_evaluate(set, q);
}

/* Evaluates a connection in a set. direction_bit is the set's bit of the subject's scope. */
static __always_inline int connection_ask(const struct evaluation *eval, const struct connection *c, __u64 set,
					  __u32 direction_bit, struct question *q)
{
	const int verdict = chained_cluster ? hidden_pod_evaluate(set, eval->subject.scope, q, c->masqueraded) : UNDECIDED;

	return verdict == UNDECIDED ? scoped_evaluate(set, eval->subject.scope & direction_bit, q) : verdict;
}

__noinline int denial_record(struct evaluation *eval, const struct question *q, __u32 denial)
{
	struct sighting_key key = {};

	if (!eval || !q)
		return 0;
	eval->reported = *q;
	eval->denial = denial;
	key.pod = eval->pod;
	key.pod_identity = eval->subject.identity;
	key.peer = q->peer.address;
	key.peer_identity = q->identity | (q->direction == INGRESS ? q->began & SENDER_FLAGS : 0);
	key.port = q->port;
	key.protocol = q->protocol;
	key.direction = q->direction;
	key.denial = denial;
	flow_increment(&policy_denials, &key);
	return 0;
}

/* Reports whether the packet's sender may be the other end of a connection that requires
 * authentication, and records a denial if not. A rejected sender does not change the
 * connection, so it cannot disturb the real peer.
 *
 * The identity is enough: from_overlay accepts a pod's identity only from the node that
 * owns the source address, by that node's tunnel mode, which is_authenticated checks. */
__noinline int sender_verify(struct evaluation *eval, const struct connection *c)
{
	struct question *q;

	if (!eval || !c)
		return false;
	if (eval->unprotected) {
		denial_record(eval, &c->question, DENIAL_DROPPED);
		return false;
	}
	/* If the address map agrees, the labels have changed, and the usual rules apply. */
	if (!eval->claimed || eval->claimed == c->question.identity ||
	    eval->claimed == identity_at(&c->question.peer.address))
		return true;
	q = &eval->reported;
	*q = c->question;
	q->identity = eval->claimed;
	if (ruleset_evaluate(eval->subject.set, q) & VERDICT_AUTHENTICATED)
		return true;
	denial_record(eval, q, DENIAL_DROPPED);
	return false;
}

/* Returns a connection's verdict, from its cache if that is still valid. */
__noinline int connection_evaluate(struct evaluation *eval, struct connection *c)
{
	struct question *q;
	__u32 sender;
	int verdict;

	if (!eval || !c)
		return VERDICT_DENY;
	q = &eval->asked;
	if (c->masqueraded == MASQUERADED_BY_HOST) {
		c->allowed = conn_stamp(eval->now, c->allowed);
		return VERDICT_ALLOW;
	}
	sender = eval->claimed;
	/* Nodes reply on behalf of Services, and forward the world's replies. */
	if (c->question.direction == EGRESS && identity_is_reserved(sender))
		sender = 0;
	/* The kernel sends the last packets of a closed socket, which has no owner by then. */
	if (c->question.identity == IDENTITY_INGRESS && c->question.protocol == IPPROTO_TCP && !eval->packet.opens &&
	    (sender == IDENTITY_HOST || sender == IDENTITY_REMOTE_NODE))
		sender = 0;
	if (c->verdict != VERDICT_DENY && c->set == eval->subject.set &&
	    eval->now - (c->judged & ~JUDGED_FLAGS) < VERDICT_TTL &&
	    (!sender || sender == c->question.identity))
		return c->verdict;
	if (sender)
		c->question.identity = sender;
	else if (c->question.direction == EGRESS)
		c->question.identity = destination_identity(&c->question);
	*q = c->question;
	verdict = connection_ask(eval, c, eval->subject.set, SCOPE_ENFORCED(q->direction), q);
	if (verdict != VERDICT_DENY && (eval->subject.scope & SCOPE_GUARDED) && c->question.direction == INGRESS)
		eval->refused = guard_refuses(eval->subject.set, c, &eval->reported);
	if (eval->refused) {
		*q = eval->reported;
		verdict = VERDICT_DENY;
	}
	/* The proxy must evaluate the pod that an origin has named. */
	if (verdict == VERDICT_PROXY && c->masqueraded && eval->packet.opens && q->identity != c->question.identity) {
		c->question.identity = q->identity;
		c->question.began |= SOURCE_HIDDEN | SOURCE_RELAYED | SOURCE_UNVERIFIED | SENDER_MASQUERADED;
	}
	/* A denial keeps the requirement, or the next sender could be allowed without it. */
	if (verdict == VERDICT_DENY ? requires_authentication(c) : verdict & VERDICT_AUTHENTICATED)
		c->judged = (c->judged & JUDGED_TRACKED) | eval->now | JUDGED_AUTHENTICATED;
	else
		c->judged = (c->judged & JUDGED_TRACKED) | eval->now;
	/* A direct connection is not broken just because the pod resolves a name with
	 * L7 rules to the same address. It is if the rules change. */
	if ((verdict & VERDICT_BY_NAME) && c->verdict == VERDICT_ALLOW && c->set == eval->subject.set)
		verdict = VERDICT_ALLOW;
	verdict &= ~VERDICT_FLAGS;
	c->verdict = verdict;
	c->set = eval->subject.set;
	if (verdict == VERDICT_DENY) {
		denial_record(eval, q, DENIAL_DROPPED);
		return verdict;
	}
	c->allowed = conn_stamp(eval->now, c->allowed);
	if (eval->subject.audited == NO_SET)
		return verdict;
	*q = c->question;
	switch (connection_ask(eval, c, eval->subject.audited, SCOPE_AUDITED(q->direction), q) & ~VERDICT_FLAGS) {
	case VERDICT_DENY:
		denial_record(eval, q, DENIAL_AUDITED);
		break;
	case VERDICT_PROXY:
		/* The proxy ignores scopes, and would enforce the primary plugin's policies. */
		if (eval->subject.set != NO_SET &&
		    !question_in_scope(eval->subject.scope & SCOPE_ENFORCED(q->direction), q))
			break;
		/* The proxy audits too, but redirecting an open connection would break it. */
		if (eval->packet.opens || q->protocol == IPPROTO_UDP)
			return VERDICT_PROXY;
	}
	return verdict;
}

/* Returns a connection's verdict. sender is the peer's identity if the packet carries
 * it, or 0. It is inline to add no frame to the deepest calls. */
static __always_inline enum verdict connection_verdict(struct evaluation *eval, struct connection *c, __u32 sender)
{
	enum verdict verdict;

	eval->claimed = eval->packet.n.quoted ? 0 : sender; /* Any router may send an ICMP error. */
	if (requires_authentication(c) && !sender_verify(eval, c))
		return VERDICT_DENY;
	verdict = connection_evaluate(eval, c);
	eval->allowed = c->question.identity;
	eval->verifies_senders = requires_authentication(c);
	if (!requires_authentication(c) || verdict == VERDICT_DENY || !(eval->claimed || eval->unprotected))
		return verdict;
	/* Check again, because the requirement may be new. */
	eval->authenticated = !eval->unprotected && eval->claimed == c->question.identity;
	return eval->authenticated || sender_verify(eval, c) ? verdict : VERDICT_DENY;
}

/* Returns the direction of an untracked connection, which predates the pod's first
 * policy or has expired. It is inferred from the pod's sockets. */
static __always_inline enum direction connection_origin(struct __sk_buff *skb, struct evaluation *eval,
							const struct nat_tuple *out)
{
	const bool tcp = out->protocol == IPPROTO_TCP;
	const __u16 own = bpf_ntohs(out->sport);
	int state;

	if (eval->packet.opens || eval->packet.untracked ||
	    (!tcp && (out->protocol != IPPROTO_UDP || eval->direction == EGRESS)))
		return eval->direction;
	if (translation_phase(out) != CONN_GONE)
		return EGRESS;
	state = socket_state(skb, out, eval->subject.netns, true);
	if (!state || state == BPF_TCP_LISTEN || state == BPF_TCP_CLOSE) {
		eval->packet.untracked = tcp;
		return eval->direction;
	}
	if (state == BPF_TCP_SYN_SENT)
		return EGRESS;
	if (socket_state(skb, out, eval->subject.netns, false))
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

static __always_inline bool is_from_tunnel(const struct __sk_buff *skb, const struct evaluation *eval)
{
	return eval->direction == INGRESS && skb->ifindex == tunnel_ifindex;
}

static __always_inline bool may_name_client(const struct __sk_buff *skb, const struct evaluation *eval)
{
	return is_from_tunnel(skb, eval) || eval->sender_flags;
}

/* Reports whether a translated packet's path proves the identity of its client. An address that
 * stands for many clients leaves the first hop unknown. */
static __noinline bool path_is_verified(const struct evaluation *eval, bool hidden)
{
	const struct ip_addr *src = &eval->packet.n.outer.src;

	return is_verified(src) && !(hidden && eval->sender_flags && identity_at(src) != IDENTITY_REMOTE_NODE);
}

/* Returns a packet's SOURCE_FLAGS, and sets *client. Returns 0 if it is not translated. */
static __always_inline __u32 source_read(struct __sk_buff *skb, const struct evaluation *eval, struct ip_addr *client)
{
	enum client_kind kind = client_read(skb, client);

	if ((eval->sender_flags == SENDER_MASQUERADED || pod_tag_is_at_node(skb)) && pod_tag_address(skb, client))
		kind = CLIENT_KNOWN;
	if (kind == CLIENT_KNOWN)
		return SOURCE_RELAYED | eval->sender_flags;

	*client = eval->packet.n.outer.src;
	if (kind == CLIENT_DIRECT && !eval->sender_flags)
		return 0;
	return SOURCE_RELAYED | SOURCE_HIDDEN | eval->sender_flags;
}

/* Sets a connection's peer to the original client, if a node has translated the packet's
 * source. It runs for every packet, since that node reuses its ports. Returns 0. */
__noinline int connection_set_client(struct __sk_buff *skb, const struct evaluation *eval, struct connection *c)
{
	const __u32 translation = SOURCE_RELAYED | SENDER_FLAGS;
	struct ip_addr client;
	struct question *q;
	__u32 flags;

	if (!eval || !c || c->question.direction != INGRESS)
		return 0;
	q = &c->question;
	flags = source_read(skb, eval, &client);
	if (!flags && (!(q->began & SENDER_MASQUERADED) || eval->packet.n.quoted))
		return 0;
	/* A large packet has no room for the address, which an earlier one has brought. */
	if ((flags & SOURCE_HIDDEN) && (q->began & translation) == (flags & translation))
		return 0;

	if (flags && !identity_is_reserved(eval->sender) && !path_is_verified(eval, flags & SOURCE_HIDDEN))
		flags |= SOURCE_UNVERIFIED;
	if ((q->began & SOURCE_FLAGS) == flags && ip_addr_equal(&q->peer.address, &client))
		return 0;
	q->peer.address = client;
	q->began = (q->began & ~SOURCE_FLAGS) | flags;
	c->verdict = VERDICT_DENY; /* Denials are never cached, so this forces an evaluation. */
	return 0;
}

/* Applies the packet's origin to its connection. Returns false if a rule denies the backend or the
 * external client that it names. Their connections keep no record of them. */
__noinline int connection_set_origin(struct evaluation *eval, struct connection *c)
{
	struct question named = {};
	__u32 scope;

	if (!eval || !c || c->masqueraded == MASQUERADED_BY_HOST)
		return true;
	scope = eval->subject.scope;

	if (c->question.direction == INGRESS) {
		const __u32 pod = origin_sender(eval->origin);

		if (pod != c->masqueraded) {
			c->masqueraded = pod;
			c->verdict = VERDICT_DENY; /* Denials are never cached, so this forces an evaluation. */
		}
		if (!(scope & SCOPE_DENIES_CLIENTS))
			return true;
		if (c->question.identity == IDENTITY_WORLD && (c->question.began & SOURCE_HIDDEN))
			question_locate(&c->question, eval->origin);
	}
	if (!question_for_origin(&named, &c->question, eval->origin))
		return true;

	if ((scope & SCOPE_ENFORCED(named.direction)) &&
	    rules_evaluate(eval->subject.set, &named, DENYING_RULES) == VERDICT_DENY) {
		denial_record(eval, &named, DENIAL_DROPPED);
		connection_ask_again(c);
		return false;
	}
	if ((scope & SCOPE_AUDITED(named.direction)) &&
	    rules_evaluate(eval->subject.audited, &named, DENYING_RULES) == VERDICT_DENY)
		denial_record(eval, &named, DENIAL_AUDITED);
	return true;
}

/* Sets the lane of a fresh connection. Only a proxy has a hidden source and a pod's identity,
 * without relaying. Any other client could choose its own TTL. Returns 0. */
__noinline int connection_set_lane(struct __sk_buff *skb, struct evaluation *eval)
{
	if (!eval)
		return 0;
	eval->lane = 0;
	if ((eval->fresh.question.began & (SOURCE_HIDDEN | SOURCE_RELAYED)) == SOURCE_HIDDEN &&
	    !identity_is_reserved(eval->sender))
		eval->lane = conn_lane_of(skb);
	return 0;
}

/* Notes a packet's mark on an incoming connection. The pod's own packets cannot tell, so if a
 * guard is newer than a proxy's connection, they pass until the proxy has sent one. Returns 0. */
__noinline int connection_set_checked(struct evaluation *eval, struct connection *c, __u32 is_fresh)
{
	if (!eval || !c || c->question.direction != INGRESS || eval->link == NODE_LINK)
		return 0;

	if (eval->direction == INGRESS) {
		c->question.began |= eval->checked;
	} else if (is_fresh && (eval->subject.scope & SCOPE_GUARDED) && (c->question.began & SOURCE_HIDDEN) &&
		   !(eval->packet.n.flags & TCP_SYN)) {
		c->question.began |= SOURCE_CHECKED;
		eval->packet.untracked = true;
	}
	return 0;
}

/* Tracks an allowed packet. */
static __always_inline void connection_advance(struct evaluation *eval, struct connection *c)
{
	connection_touch(c, &eval->packet.n, eval->direction != c->question.direction);
	eval->awaited = c->opening ? 1 << (c->question.direction ^ (c->opening == AWAITS_REPLY)) : 0;
}

/* Reports whether a packet is rejected if its connection gets no entry. The host's are not,
 * since they include the kubelet's probes and the agent's own. Nor are connections that are
 * already open. Both work by connection_origin. */
static __always_inline bool connection_needs_entry(const struct evaluation *eval)
{
	return eval->fresh.opening && eval->link != NODE_LINK && eval->sender != IDENTITY_HOST;
}

/* Returns the verdict on a packet. For VERDICT_PROXY, eval->fresh holds its connection. */
static __always_inline enum verdict connection_track(struct __sk_buff *skb, struct evaluation *eval,
						     struct link_tuple *key)
{
	const struct nat_packet *n = &eval->packet.n;
	struct question *q = &eval->fresh.question;
	struct connection *c;
	enum verdict verdict;

	if (eval->direction == EGRESS)
		key->tuple = n->tuple;
	else
		nat_tuple_reverse(&key->tuple, &n->tuple);
	c = eval->packet.opens ? NULL : connection_lookup(key);
	if (c && (key->tuple.protocol == IPPROTO_TCP || !conn_is_idle(c->allowed, eval->now, CONN_IDLE_DATAGRAMS))) {
		if (may_name_client(skb, eval))
			connection_set_client(skb, eval, c);
		if (eval->checked)
			connection_set_checked(eval, c, false);
		if (chained_cluster && eval->origin && !connection_set_origin(eval, c))
			return VERDICT_DENY;
		verdict = connection_verdict(eval, c, eval->sender);
		if (verdict == VERDICT_PROXY) {
			eval->fresh = *c;
			eval->lane = 0;
		}
		if (verdict != VERDICT_DENY)
			connection_advance(eval, c);
		return verdict;
	}
	eval->fresh.verdict = VERDICT_DENY;
	eval->fresh.masqueraded = 0;
	connection_begin(&eval->fresh, n);
	q->direction = connection_origin(skb, eval, &key->tuple);
	q->peer.link = eval->link;
	q->peer.address = eval->direction == EGRESS ? n->outer.dst : n->outer.src;
	/* connection_evaluate looks up the destination of an outgoing connection. */
	q->identity = eval->direction == EGRESS && q->direction == INGRESS ? identity_at(&q->peer.address)
									   : eval->sender;
	q->began = eval->now / SECOND;
	if (q->direction == INGRESS) /* After a year, the time would reach the flags. */
		q->began &= ~(SOURCE_FLAGS | SOURCE_CHECKED);
	q->protocol = eval->packet.protocol;
	q->port = is_icmp(q->protocol) ? eval->packet.type
				       : bpf_ntohs(q->direction == EGRESS ? key->tuple.dport : key->tuple.sport);
	if (source_is_hidden(q))
		q->began |= SOURCE_HIDDEN;
	if ((eval->carried || (numbered_cluster && is_pod_side(&q->peer.address))) && q->direction == INGRESS)
		q->began |= SOURCE_CARRIED;
	if (may_name_client(skb, eval))
		connection_set_client(skb, eval, &eval->fresh);
	if (chained_cluster && eval->origin && !connection_set_origin(eval, &eval->fresh))
		return VERDICT_DENY;
	connection_set_lane(skb, eval);
	connection_set_checked(eval, &eval->fresh, true);
	verdict = connection_verdict(eval, &eval->fresh, eval->sender);
	if (!eval->denial) {
		eval->reported = *q;
		eval->first = !eval->packet.untracked;
	}
	if (verdict != VERDICT_ALLOW || eval->packet.untracked)
		return verdict;
	connection_advance(eval, &eval->fresh);
	if (connection_add(key, &eval->fresh, conn_holder_in_lane(connection_client(&eval->fresh, &eval->pod), eval->lane)))
		return VERDICT_ALLOW;
	return connection_needs_entry(eval) ? VERDICT_NO_ROOM : VERDICT_ALLOW;
}
