/* Policy enforcement for pods and the host. The other programs tail-call these (see
 * lib/policy_call.h), except for to_pod, which is attached to tc egress on a pod's veth
 * and sees packets from the host stack.
 *
 * These programs have the deepest call chains; see "Stack" in lib/README.md. */
#include "lib/addresses.h"
#include "lib/attempt_replies.h"
#include "lib/auth_roles.h"
#include "lib/checked.h"
#include "lib/cilium.h"
#include "lib/cluster_tunnel.h"
#include "lib/deliver.h"
#include "lib/drops.h"
#include "lib/endpoints.h"
#include "lib/flow_policy.h"
#include "lib/flow_stats.h"
#include "lib/flow_table.h"
#include "lib/flow_track.h"
#include "lib/foreign_nat.h"
#include "lib/gateway.h"
#include "lib/handover.h"
#include "lib/handover_stage.h"
#include "lib/held_datagrams.h"
#include "lib/held_netfilter.h"
#include "lib/host_firewall.h"
#include "lib/identity.h"
#include "lib/intercept.h"
#include "lib/nat.h"
#include "lib/nat_pod_replies.h"
#include "lib/net.h"
#include "lib/origins.h"
#include "lib/pod_side.h"
#include "lib/pod_tag.h"
#include "lib/policy_backends.h"
#include "lib/policy_cache.h"
#include "lib/policy_call.h"
#include "lib/policy_conntrack.h"
#include "lib/policy_parse.h"
#include "lib/policy_programs.h"
#include "lib/policy_questions.h"
#include "lib/policy_rules.h"
#include "lib/policy_scope.h"
#include "lib/proxy_redirect.h"
#include "lib/proxy_redirect_table.h"
#include "lib/reject.h"
#include "lib/returned_packets.h"
#include "lib/tunnel.h"
#include "lib/udp_host_stand_ins.h"
#include "lib/verdict.h"

struct policy_work {
	struct evaluation eval;
	struct detour detour;
	struct link_tuple key;
	struct packet packet;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct policy_work);
} policy_work SEC(".maps");

static __always_inline struct policy_work *policy_scratch(void)
{
	const __u32 zero = 0;

	return bpf_map_lookup_elem(&policy_work, &zero);
}

/* Chained mode: reports whether a pod's rules apply to all its traffic in a direction. */
static __noinline bool is_confined(__u32 link, __u32 direction)
{
	const struct subject *subject = bpf_map_lookup_elem(&policy_subjects, &link);

	return chained_cluster && subject && (subject->scope & SCOPE_ENFORCED(direction));
}

/* Handles a frame without a readable IP header. Stacked VLAN tags could carry IP
 * across the primary plugin's bridge, so a confined pod is limited to ARP. */
static __always_inline int check_non_ip(struct __sk_buff *skb, enum direction direction)
{
	if (skb->protocol == bpf_htons(ETH_P_ARP) || !is_confined(skb->ifindex, direction))
		return PASS;
	return drop(skb, packet_is_ip(skb) ? DROP_MALFORMED : DROP_NOT_IP, direction);
}

/* Chained pods find their gateway and each other by neighbor discovery. */
static __noinline bool is_neighbor_discovery(const struct policy_work *w)
{
	return is_link_control(&w->eval.packet) &&
	       (packet_is_link_local(&w->packet) || address_lookup(&w->packet.dst)) && !in_scope(0, &w->packet.src) &&
	       !in_scope(0, &w->packet.dst);
}

/* Chained mode: completes eval->carried, which the caller has set for an incoming packet,
 * and derives what follows from it. */
static __noinline void find_carrier(struct policy_work *w)
{
	struct evaluation *eval = &w->eval;
	const bool egress = eval->direction == EGRESS;
	const struct address *peer = address_lookup(egress ? &w->packet.dst : &w->packet.src);

	/* Replies to a pod-side address return the way that their connection came. */
	if (is_behind_plugin(peer) && (!egress || peer->identity)) {
		if (egress)
			eval->carried = pair_is_tunneled(eval->subject.identity, peer->identity);
		eval->unprotected = !eval->carried && !eval->packet.n.quoted;
	}
	if (eval->carried)
		eval->subject.scope |= SCOPE_ANY;
}

/* Chained mode: sets eval->origin. A pod that gets its own packet back has called its own Service.
 * Returns 0. */
__noinline int find_origin(struct __sk_buff *skb)
{
	struct policy_work *w = policy_scratch();
	struct evaluation *eval;

	if (!w)
		return 0;
	eval = &w->eval;
	eval->origin = 0;
	if (eval->direction != INGRESS || !identity_is_reserved(eval->sender) || !skb->ingress_ifindex ||
	    (eval->link != NODE_LINK && skb->ingress_ifindex == skb->ifindex) || !origins_are_used())
		return 0;

	/* The packet may have come through the primary plugin's overlay, or not passed underlay.c yet. */
	if (!origin_get(skb) && !is_tcp_data(skb, &w->packet))
		origin_recall(skb, &w->packet);
	eval->origin = origin_get(skb);
	return 0;
}

/* Reports whether a packet's policies are evaluated here, and not left to the primary plugin. */
static __always_inline bool packet_in_scope(const struct policy_work *w)
{
	const struct evaluation *eval = &w->eval;

	if (chained_cluster && eval->origin && !(origin_bits(eval->origin) & ORIGIN_OWN_POD) && origin_sender(eval->origin))
		return true;
	return in_scope(eval->subject.scope & (SCOPE_ANY | SCOPE_GUARDED),
			eval->direction == EGRESS ? &w->packet.dst : &w->packet.src);
}

/* Reports whether an allowed packet's verdict holds for its whole connection. The host's
 * identity is left out, because other nodes may send with it too. */
static __always_inline bool is_cacheable(const struct evaluation *eval)
{
	return eval->link != NODE_LINK && !eval->packet.untracked && !eval->verifies_senders &&
	       eval->allowed != IDENTITY_HOST;
}

/* Reports whether a packet to a pod may be a reply from another node's node port or host port. */
static __always_inline bool is_node_reply(const struct __sk_buff *skb, const struct evaluation *eval)
{
	return eval->sender == IDENTITY_REMOTE_NODE && !eval->sender_flags && eval->link != NODE_LINK &&
	       is_from_tunnel(skb, eval);
}

/* Reports whether a pod's packet is a datagram that a deny rule may stop behind a node's port. */
static __always_inline bool may_ask_for_backend(const struct evaluation *eval)
{
	return (eval->subject.scope & SCOPE_DENIES_EGRESS) && eval->direction == EGRESS &&
	       eval->packet.protocol == IPPROTO_UDP && eval->link != NODE_LINK;
}

/* Evaluates the packet in the scratch space, and returns an enum next_step. */
__noinline int evaluate_packet(struct __sk_buff *skb, __u32 link, __u32 direction, __u32 sender)
{
	struct policy_work *w = policy_scratch();
	const struct subject *subject;
	struct evaluation *eval;
	enum next_step next;

	if (!w)
		return NEXT_DROP;
	eval = &w->eval;
	eval->denial = eval->first = eval->authenticated = eval->allowed = eval->unprotected = eval->refused = 0;
	eval->direction = direction;
	eval->sender = identity_of(sender);
	eval->sender_flags = sender & SENDER_FLAGS;
	eval->stamp = policy_cache_stamp();
	subject = bpf_map_lookup_elem(&policy_subjects, &link);
	if (!subject)
		return NEXT_CONTINUE; /* The pod's last policy was just removed. */
	if (!transport_parse(skb, &w->packet, &eval->packet))
		return NEXT_DROP;
	eval->subject = *subject;
	eval->now = bpf_ktime_get_coarse_ns();
	eval->pod = direction == EGRESS ? w->packet.src : w->packet.dst;
	eval->link = w->key.link = link;
	if (link == NODE_LINK && host_policy_exempts(skb, eval, &w->key))
		return NEXT_CONTINUE;
	if (chained_cluster && is_neighbor_discovery(w))
		return NEXT_CONTINUE;
	if (chained_cluster && link != NODE_LINK && direction == INGRESS && origin_is_held(origin_get(skb)))
		return held_origin_is_allowed(skb, eval) ? NEXT_CONTINUE : NEXT_DROP;
	if (chained_cluster && link != NODE_LINK)
		find_carrier(w);
	if (chained_cluster)
		find_origin(skb);
	if (is_node_reply(skb, eval)) {
		if (backend_is_denied(skb, eval))
			return NEXT_DROP;
		if (pod_tag_is_held(skb))
			return backend_set_checked(eval, &w->key) ? NEXT_CONTINUE : NEXT_DROP;
	}
	next = eval->subject.detours ? redirect_translate(skb, eval, &w->key, &w->detour) : NEXT_CONTINUE;
	if (next != NEXT_CONTINUE || (handover && eval->left) || !packet_in_scope(w))
		return next;
	switch (connection_track(skb, eval, &w->key)) {
	case VERDICT_ALLOW:
		if (eval->subject.detours && eval->packet.opens) {
			/* Keep a finished upstream leg from capturing the replies. */
			nat_tuple_reverse(&w->key.tuple, &eval->packet.n.tuple);
			redirect_forget(&w->key);
		}
		if (may_ask_for_backend(eval) && backend_is_unchecked(eval, &w->key))
			eval->allowed = PEER_UNCHECKED;
		if (is_cacheable(eval))
			policy_cache_add(skb, eval->link, eval->direction | eval->awaited << 1,
					 eval->allowed | eval->sender_flags, eval->stamp);
		return NEXT_CONTINUE;
	case VERDICT_PROXY:
		/* A TCP connection that predates the rule is reset, and its client reconnects. */
		if (eval->fresh.question.direction != eval->direction || eval->packet.n.quoted)
			return eval->packet.protocol == IPPROTO_TCP ? NEXT_DROP : NEXT_CONTINUE;
		if (eval->direction == INGRESS)
			flow_stats_add(skb, &w->packet, INGRESS, eval->subject.identity,
				       eval->sender | eval->sender_flags);
		return redirect_to_proxy(skb, eval, &w->detour);
	case VERDICT_NO_ROOM:
		return NEXT_REJECT;
	default:
		/* A reset also ends the pooled connections of a proxy that serves another Service. */
		return eval->refused && direction == INGRESS ? NEXT_REJECT : NEXT_DROP;
	}
}

/* Reports whether Cilium's ClusterMesh carries a packet. */
static __noinline bool is_left_to_cilium(struct __sk_buff *skb, const struct packet *p, __u32 link, __u32 direction)
{
	if (skb->ifindex == tunnel_ifindex || !in_both_meshes(direction == EGRESS ? &p->dst : &p->src))
		return false;
	return direction == INGRESS || link == NODE_LINK || handover_leaves(skb);
}

/* Calls evaluate_packet, and reports the result as a flow. carried says whether an incoming
 * packet has bypassed a primary plugin. It is inline to add no frame to the deepest calls. */
static __always_inline enum next_step evaluate_and_report(struct __sk_buff *skb, struct policy_work *w, __u32 link,
							  __u32 direction, __u32 sender, bool carried)
{
	enum next_step next;

	w->eval.carried = chained_cluster && carried;
	w->eval.left = handover && !carried && is_left_to_cilium(skb, &w->packet, link, direction);
	next = evaluate_packet(skb, link, direction, sender);
	if (flows_enabled)
		flow_report_policy(skb, &w->eval, next);
	return next;
}

/* Drops a packet that evaluate_and_report has already reported. */
static __always_inline int deny(struct __sk_buff *skb, enum direction direction)
{
	count_drop(DROP_POLICY, direction, skb->len);
	return TC_ACT_SHOT;
}

/* Marks a packet and reinjects it on a pod's veth, as if the pod had sent it. */
static __always_inline int reinject_from_pod(struct __sk_buff *skb, const struct endpoint *ep, __u32 mark)
{
	skb->cb[CB_ALLOWED_PEER] = 0;
	return as_from_pod(skb, ep, mark);
}

/* Rejects a packet that a guard refuses, or that evaluate_and_report has found no room for. The
 * response takes the path of a real one, on which any NAT is reversed. */
static __noinline int reject(struct __sk_buff *skb, const struct policy_work *w)
{
	const struct endpoint *ep = endpoint_lookup(&w->eval.pod);

	count_drop(w->eval.refused ? DROP_POLICY : DROP_TABLE_FULL, w->eval.direction, skb->len);
	if (!ep || !reject_packet(skb))
		return TC_ACT_SHOT;
	if (w->eval.direction == INGRESS)
		return reinject_from_pod(skb, ep, MARK_ALLOWED);
	if (reply_is_diverted(endpoint_restore_source(skb, ep, REPLY_UNCHANGED)))
		return TC_ACT_SHOT;
	return bpf_redirect_peer(ep->ifindex, 0);
}

/* Chained mode: reports whether a pod sends from an address that would give it
 * another identity. Addresses outside the mesh are fine: the pod may be a router. */
static __noinline bool is_spoofed(__u32 link, const struct ip_addr *src)
{
	const struct endpoint *ep = endpoint_lookup(src);

	return ep ? ep->ifindex != link : identity_at(src) != IDENTITY_WORLD;
}

/* Readdresses a frame for a pod on the same bridge to the host. */
static __noinline int bypass_bridge(struct __sk_buff *skb, const struct packet *p)
{
	const struct endpoint *src = endpoint_lookup(&p->src);

	if (!src)
		return -1;
	return endpoint_lookup(&p->dst) ? bpf_skb_store_bytes(skb, 0, src->host_mac, ETH_ALEN, 0) : 0;
}

SEC("tc")
int judge_egress(struct __sk_buff *skb)
{
	struct policy_work *w = policy_scratch();

	if (!w || !packet_is_ip(skb) || !packet_parse(skb, &w->packet))
		return chained_cluster ? check_non_ip(skb, EGRESS) : drop(skb, DROP_MALFORMED, EGRESS);
	if (chained_cluster && is_spoofed(skb->ifindex, &w->packet.src))
		return drop(skb, DROP_SPOOFED_ADDRESS, EGRESS);
	switch (evaluate_and_report(skb, w, skb->ifindex, EGRESS, 0, false)) {
	case NEXT_DROP:
		return deny(skb, EGRESS);
	case NEXT_REJECT:
		return reject(skb, w);
	case NEXT_PROXY:
		if (chained_cluster && bypass_bridge(skb, &w->packet))
			break;
		return pass_to_proxy(skb);
	case NEXT_CONTINUE:
		skb->mark = MARK_ALLOWED;
		skb->cb[CB_ALLOWED_PEER] = w->eval.allowed;
		if (handover) /* 0 is left for reinjected packets. */
			skb->cb[CB_ALLOWED_PEER] = w->eval.left ? PEER_LEFT_TO_CILIUM : w->eval.allowed ?: IDENTITY_WORLD;
		bpf_tail_call(skb, &policy_programs, PROGRAM_POD);
	default:
		break;
	}
	return drop(skb, DROP_POLICY, EGRESS);
}

/* Sends a held datagram again, now without asking. */
static __always_inline int release(struct __sk_buff *skb, const struct endpoint *ep, bool restored)
{
	skb->cb[CB_ALLOWED_PEER] = IDENTITY_REMOTE_NODE;
	return restored ? as_from_pod(skb, ep, MARK_ALLOWED) : drop(skb, DROP_MALFORMED, INGRESS);
}

SEC("tc")
int judge_ingress(struct __sk_buff *skb)
{
	struct policy_work *w = policy_scratch();
	const struct endpoint *ep;
	__u32 sender = skb->cb[0];

	if (!w || !packet_parse(skb, &w->packet))
		return drop(skb, DROP_MALFORMED, INGRESS);
	if (sender == QUESTION_VNI)
		return answer_complete(skb, &w->eval);
	ep = endpoint_lookup(&w->packet.dst);
	if (!ep)
		return drop(skb, DROP_NO_ENDPOINT, INGRESS);
	/* This node's own packets never get here, so the sender is another node. */
	if (sender == IDENTITY_HOST)
		sender = IDENTITY_REMOTE_NODE;
	if (skb->ifindex == tunnel_ifindex)
		sender = pod_tag_sender(skb, sender);
	w->eval.checked = skb->ifindex == tunnel_ifindex && checked_get(skb) ? SOURCE_CHECKED : 0;
	switch (evaluate_and_report(skb, w, ep->ifindex, INGRESS, sender, true)) {
	case NEXT_PROXY:
		return reinject_from_pod(skb, ep, MARK_FOR_PROXY);
	case NEXT_CONTINUE:
		if (sender == IDENTITY_REMOTE_NODE && skb->ifindex == tunnel_ifindex && pod_tag_is_held(skb))
			return release(skb, ep, held_restore(skb));
		return endpoint_redirect(skb, &w->packet, ep, sender, INGRESS);
	case NEXT_REJECT:
		return reject(skb, w);
	default:
		return deny(skb, INGRESS);
	}
}

/* Returns the sender of a packet that the primary plugin has carried, which only
 * its address identifies. Other clusters' pods only arrive by the tunnel, and a
 * forwarded packet with this node's address was masqueraded. */
static __noinline __u32 chained_sender(const struct ip_addr *src)
{
	const __u32 identity = identity_at(src);

	if (gateway_kind_of(src) == GATEWAY_SOURCE)
		return IDENTITY_INGRESS;
	return identity == IDENTITY_HOST || in_scope(0, src) ? IDENTITY_WORLD : identity;
}

static __noinline bool is_remote_node(const struct ip_addr *a)
{
	return identity_at(a) == IDENTITY_REMOTE_NODE || is_aliased_node(a);
}

static __always_inline int enforce_host_policy(struct __sk_buff *skb, enum direction direction, __u32 sender)
{
	struct policy_work *w = policy_scratch();

	if (!w || packet_has_vlan(skb) || !packet_is_ip(skb))
		return PASS;
	if (!packet_parse(skb, &w->packet))
		return drop(skb, DROP_MALFORMED, direction);
	if (!is_host_packet(skb, &w->packet, direction))
		return PASS;
	if (skb->ifindex == tunnel_ifindex)
		sender = pod_tag_sender(skb, sender);
	if (chained_cluster && sender == IDENTITY_WORLD)
		sender = chained_sender(&w->packet.src);
	/* Otherwise, outside the tunnel, a source address may identify a node, but is
	 * never trusted to identify a pod. */
	if (sender == IDENTITY_HOST || (sender == IDENTITY_WORLD && is_remote_node(&w->packet.src)))
		sender = IDENTITY_REMOTE_NODE;
	if (evaluate_and_report(skb, w, NODE_LINK, direction, sender, false) != NEXT_CONTINUE)
		return deny(skb, direction);
	return PASS;
}

/* Returns the enum action for a packet with SERVER_ASKED. */
__noinline int server_action(struct __sk_buff *skb, __u32 sender, __u32 flags)
{
	struct policy_work *w = policy_scratch();

	if (!w || !packet_parse(skb, &w->packet) || !transport_parse(skb, &w->packet, &w->eval.packet))
		return ACTION_DENY;
	return host_rules_decide(&w->eval, sender, flags);
}

SEC("tc")
int to_node(struct __sk_buff *skb)
{
	const __u32 server = skb->cb[0] & SERVER_FLAGS, sender = skb->cb[0] & ~SERVER_FLAGS;
	const int action = server ? server_action(skb, sender, server) : ACTION_ALLOW;
	int verdict;

	if (action == ACTION_PASS)
		return turn_away(skb, server);
	verdict = enforce_host_policy(skb, INGRESS, sender);
	if (verdict == PASS && action == ACTION_DENY)
		return drop(skb, DROP_POLICY, INGRESS);

	if (verdict == PASS)
		verdict = host_restore(skb);
	if (chained_cluster && verdict == PASS && skb->cb[CB_BALANCE])
		bpf_tail_call(skb, &balancer_program, 0);
	return verdict;
}

SEC("tc")
int from_node(struct __sk_buff *skb)
{
	return enforce_host_policy(skb, EGRESS, 0);
}

/* Returns the sender of a packet that the host stack has routed. The source address is
 * trusted only if the packet arrived on an interface that validates it. */
static __noinline __u32 routed_sender(struct __sk_buff *skb, const struct packet *p)
{
	const __u32 ingress_link = skb->ingress_ifindex;
	const struct endpoint *src;
	__u32 identity;

	if (is_from_gateway(skb))
		return IDENTITY_INGRESS;
	if (!ingress_link) {
		identity = is_pod_side(&p->src) ? identity_take_tag(skb) : 0;
		return identity ? identity : IDENTITY_HOST;
	}
	src = endpoint_lookup(&p->src);
	identity = identity_at(&p->src);
	/* With intercept.c, another node's gateway proxy arrives by the tunnel too. */
	if (chained_cluster && !src && gateway_kind_of(&p->src) == GATEWAY_SOURCE)
		return IDENTITY_INGRESS;
	/* A peer's pod that lib/peer_clients.h has masqueraded does not gain its node's identity. */
	if (chained_cluster && identity == IDENTITY_REMOTE_NODE && in_scope(0, &p->src))
		return IDENTITY_WORLD;
	if (src ? src->ifindex == ingress_link : ingress_link == tunnel_ifindex && identity != IDENTITY_HOST)
		return identity;
	return chained_cluster ? chained_sender(&p->src) : IDENTITY_WORLD;
}

/* This and admit are not inlined, to keep their variables out of the deepest calls. */
static __noinline bool is_from_host(struct __sk_buff *skb, const struct policy_work *w)
{
	return is_host_packet(skb, &w->packet, EGRESS);
}

/* Counts a packet that to_pod allows, and returns its verdict. */
static __noinline int admit(struct __sk_buff *skb, const struct policy_work *w, const struct endpoint *ep,
			    enum next_step next)
{
	enum reply_fate fate = REPLY_UNCHANGED;

	/* The proxy's packets have their real source by now. delivery.c handles other pods. */
	if (ep && (ep->flags & ENDPOINT_POLICY)) {
		fate = endpoint_receive(skb, &w->packet, ep, next == NEXT_POD ? 0 : w->eval.sender);
		if (reply_is_diverted(fate))
			return reply_divert(skb, ep, fate, INGRESS);
	}
	/* The primary plugin's policy program may follow ours on the veth. */
	return forwarded(skb, INGRESS,
			 fate == REPLY_RESTORED || skips_cilium_from_proxy(skb, &w->packet) ? TC_ACT_OK : PASS);
}

/* Reports whether this node's proxy sent a packet for a client. */
static __always_inline bool is_proxied(const struct __sk_buff *skb, __u32 sender)
{
	return !skb->ingress_ifindex && sender != IDENTITY_HOST && sender != IDENTITY_INGRESS;
}

SEC("tc")
int to_pod(struct __sk_buff *skb)
{
	struct policy_work *w = policy_scratch();
	const struct endpoint *ep;
	enum next_step next = NEXT_CONTINUE;
	int reason;

	if (take_delivered_mark(skb))
		return TC_ACT_OK;
	if (!w || !packet_is_ip(skb) || !packet_parse(skb, &w->packet))
		return check_non_ip(skb, INGRESS);
	ep = endpoint_lookup(&w->packet.dst);
	if (ep && ep->ifindex != skb->ifindex)
		return PASS; /* A bridge floods another pod's packet. */
	w->eval.checked = is_checked_here(skb, &w->packet.src) ? SOURCE_CHECKED : 0;
	if (ep && asks_for_local_pod(skb))
		return hold_at_local_pod(skb, ep);
	if (chained_cluster && ep && origin_is_held(origin_get(skb))) {
		if (evaluate_and_report(skb, w, skb->ifindex, INGRESS, IDENTITY_WORLD, false) != NEXT_CONTINUE)
			return deny(skb, INGRESS);
		return release(skb, ep, datagram_turn(skb));
	}

	reason = ep ? host_translate(skb) : 0;
	if (reason)
		return drop(skb, reason, INGRESS);
	/* The flag and this program's attachment do not change together. On a bridge, a pod
	 * also receives multicast and link-local packets. */
	if (ep ? ep->flags & ENDPOINT_POLICY : chained_cluster) {
		const __u32 sender = routed_sender(skb, &w->packet);

		/* First, because a redirect to the proxy rewrites the packet. */
		if (ep && !foreign_nat_from_stack(skb, &w->packet, ep))
			return drop(skb, DROP_TABLE_FULL, INGRESS);
		next = evaluate_and_report(skb, w, skb->ifindex, INGRESS, sender, is_proxied(skb, sender));
	}
	if (ep && (next == NEXT_PROXY || next == NEXT_REINJECT))
		return reinject_from_pod(skb, ep, next == NEXT_PROXY ? MARK_FOR_PROXY : MARK_ALLOWED);
	if (next == NEXT_REJECT)
		return reject(skb, w);
	if (next != NEXT_CONTINUE && next != NEXT_POD)
		return deny(skb, INGRESS);
	/* Last, because host policy does not apply to the proxy's packets. */
	if (next == NEXT_CONTINUE && is_from_host(skb, w) &&
	    evaluate_and_report(skb, w, NODE_LINK, EGRESS, 0, false) != NEXT_CONTINUE)
		return deny(skb, EGRESS);
	return admit(skb, w, ep, next);
}

char _license[] SEC("license") = "Dual MIT/GPL";
