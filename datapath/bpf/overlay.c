/* tc ingress and egress on the VXLAN device: packets from the tunnel, and packets that
 * host processes send into it. */
#include "lib/address_learning.h"
#include "lib/addresses.h"
#include "lib/alias_ranges.h"
#include "lib/aliases.h"
#include "lib/backend_confirmation.h"
#include "lib/backend_questions.h"
#include "lib/backend_tag.h"
#include "lib/checked.h"
#include "lib/client_relay.h"
#include "lib/client_tag.h"
#include "lib/cluster_tunnel.h"
#include "lib/compact.h"
#include "lib/deliver.h"
#include "lib/drops.h"
#include "lib/echo.h"
#include "lib/endpoints.h"
#include "lib/expected_backend.h"
#include "lib/expected_identity.h"
#include "lib/external_frontends.h"
#include "lib/flow_stats.h"
#include "lib/flow_track.h"
#include "lib/foreign_nat.h"
#include "lib/gateway.h"
#include "lib/handover.h"
#include "lib/handover_stage.h"
#include "lib/held_datagrams.h"
#include "lib/held_netfilter.h"
#include "lib/host_access.h"
#include "lib/host_addresses.h"
#include "lib/identity.h"
#include "lib/intercept.h"
#include "lib/l7.h"
#include "lib/mss.h"
#include "lib/nat_forward.h"
#include "lib/nat_reply.h"
#include "lib/native.h"
#include "lib/native_messages.h"
#include "lib/net.h"
#include "lib/node_activity.h"
#include "lib/nodes.h"
#include "lib/open_ports.h"
#include "lib/origins.h"
#include "lib/peer_clients.h"
#include "lib/peer_scope.h"
#include "lib/pmtu.h"
#include "lib/pod_side.h"
#include "lib/pod_tag.h"
#include "lib/policy_call.h"
#include "lib/policy_programs.h"
#include "lib/protocols.h"
#include "lib/question_header.h"
#include "lib/real_node_ips.h"
#include "lib/reject.h"
#include "lib/returned_flows.h"
#include "lib/returned_packets.h"
#include "lib/sender_questions.h"
#include "lib/tunnel.h"
#include "lib/udp_host_stand_ins.h"
#include "lib/verdict.h"
#include "lib/wireguard.h"

/* If set, only host sockets and attached pods may send into the tunnel. */
volatile const __u8 no_transit = 0;

/* Reports whether a packet arrived the way its node's tunnel mode requires: from the
 * node's underlay address, or through WireGuard from one of its tunnel addresses, each
 * of which WireGuard binds to one of the node's keys. */
static __always_inline bool matches_tunnel_mode(const struct __sk_buff *skb, const struct node *node,
						const struct ip_addr *sender)
{
	const bool in_wireguard = is_from_wireguard(skb);
	const bool on_underlay = ip_addr_equal(sender, &node->address);

	if (node->flags & NODE_EITHER)
		return on_underlay != in_wireguard;
	switch (node->mode) {
	case NODE_PLAIN:
		return on_underlay && !in_wireguard;
	case NODE_WIREGUARD:
		return !on_underlay && in_wireguard;
	default:
		return false;
	}
}

/* Returns the entry for an address in a node's pod CIDRs, or NULL. That is the pod's
 * own entry or, for a new pod and for the node itself, the CIDR's entry, which is
 * written together with the node. */
static __always_inline const struct address *in_pod_range(const struct node *node, const struct ip_addr *a)
{
	const struct address *address = address_lookup(a);

	if (!address || address->kind != ADDRESS_REMOTE || address->identity == IDENTITY_REMOTE_NODE ||
	    !ip_addr_equal(&address->tunnel, &node->address))
		return NULL;
	return address;
}

/* Reports whether an address may be a node's pod-side address: it is in the node's pod
 * CIDRs, but belongs to no pod. */
static __always_inline bool is_node_pod_side(const struct node *node, const struct ip_addr *a)
{
	const struct address *address = in_pod_range(node, a);

	return address && !address->identity;
}

/* Reports whether an address belongs to the node itself. */
static __always_inline bool is_node_address(const struct node *node, const struct ip_addr *a)
{
	const struct address *address;

	if (ip_addr_equal(a, &node->address))
		return true;
	address = address_lookup(a);
	return address && address->kind == ADDRESS_REMOTE && address->identity == IDENTITY_REMOTE_NODE &&
	       ip_addr_equal(&address->tunnel, &node->address);
}

/* Reports whether a node may send from an address with a pod identity of its cluster. */
static __always_inline bool node_owns_pod(const struct node *node, __u32 identity, const struct ip_addr *a)
{
	const struct address *address = in_pod_range(node, a);

	if (!(node->flags & NODE_NUMBERED) || (address && (!address->identity || address->identity == identity)))
		return address;
	return address_learn(&node->address, a, identity, false) || address;
}

/* Reports whether a node may use an identity for a packet. Pod identities must be of
 * the node's cluster and come from its pod CIDRs. The node's own identity comes from
 * its addresses or, for TCP that its proxy sends for host processes, from its pod-side
 * address. External clients' packets come from there too. */
static __always_inline bool may_send_as(const struct node *node, __u32 identity, const struct packet *p)
{
	if (identity == IDENTITY_HOST || identity == IDENTITY_REMOTE_NODE)
		return is_node_address(node, &p->src) ||
		       (identity == IDENTITY_REMOTE_NODE && p->protocol == IPPROTO_TCP &&
			is_node_pod_side(node, &p->src));
	if (identity == IDENTITY_INGRESS)
		return is_node_address(node, &p->src) || is_node_pod_side(node, &p->src);
	if (identity == IDENTITY_WORLD)
		return is_node_pod_side(node, &p->src);
	return identity_cluster(identity) == node->cluster && !identity_is_reserved(identity & 0xffff) &&
	       node_owns_pod(node, identity, &p->src);
}

/* Reports whether a node's packet has its IP as the source. Echoes between the nodes do not count:
 * they test the tunnel, and the host's replies to anything else on that path take the network. */
static __always_inline bool uses_own_ip(const struct node *node, __u32 identity, const struct packet *p)
{
	return ip_addr_equal(&p->src, &node->address) &&
	       !(identity == IDENTITY_REMOTE_NODE && ip_addr_is(&p->dst, &node_address));
}

/* Returns the identity that this node knows at the source of a RST from refuse, or 0 for any
 * other packet. Its node could send with that identity anyway, and policies expect it. */
__noinline int refused_identity(struct __sk_buff *skb, const struct packet *p, const struct ip_addr *node_addr)
{
	const struct address *address;
	__u8 flags;

	if (!p || !node_addr || p->protocol != IPPROTO_TCP || p->fragment)
		return 0;
	address = address_lookup(&p->src);
	if (!address || address->kind != ADDRESS_REMOTE || identity_is_reserved(address->identity) ||
	    !ip_addr_equal(&address->tunnel, node_addr))
		return 0;
	if (bpf_skb_load_bytes(skb, ETH_HLEN + p->header_len + TCP_FLAGS, &flags, sizeof(flags)))
		return 0;
	return flags == (TCP_RST | TCP_ACK) ? address->identity : 0;
}

/* Not inlined, to keep its map key out of from_overlay's frame. */
static __noinline bool is_in_own_pod_cidr(const struct ip_addr *a)
{
	const struct address *address = address_lookup(a);

	return address && address->kind == ADDRESS_LOCAL && (!address->identity || !identity_is_reserved(address->identity));
}

/* Counts a node's packet for a pod that is not here, and resets it if it is a SYN, so that the
 * client can turn to another backend at once. A peer with a scope gets the same response for
 * a hidden pod as for none, so it cannot find such pods by their silence. */
static __always_inline int refuse(struct __sk_buff *skb, const struct packet *p, const struct node *node,
				  enum drop_reason reason)
{
	record_drop(skb, reason, INGRESS);
	if (!is_tcp_syn(skb, p))
		return TC_ACT_SHOT;
	if (!expected_identity_get(skb, node) && (peer_is_scoped(node->cluster) || !is_in_own_pod_cidr(&p->dst)))
		return TC_ACT_SHOT;
	return reject_packet(skb) ? reject_through_tunnel(skb, IDENTITY_REMOTE_NODE) : TC_ACT_SHOT;
}

/* Returns why a pod does not get a node's packet, or 0. */
static __always_inline int check_destination(struct __sk_buff *skb, const struct packet *p, const struct node *node,
					     const struct endpoint *dst)
{
	const __u32 expected = expected_identity_get(skb, node);

	if (scope_hides(node->cluster, dst->identity))
		return DROP_SCOPE_DESTINATION;
	if (!expected)
		return 0;
	if (is_tcp_syn(skb, p))
		return endpoint_refuses(skb, dst, expected);
	return endpoint_is_expected(dst, expected) ? 0 : DROP_MOVED;
}

/* Passes a packet to the host stack, subject to host policy. */
static __always_inline int to_host(struct __sk_buff *skb, const struct packet *p, __u32 sender)
{
	flow_received(skb, IDENTITY_HOST, sender);
	return forwarded(skb, INGRESS, host_receive(skb, sender));
}

static __always_inline int echo_send_reply(struct __sk_buff *skb, const struct packet *p, struct echo *echo,
					   const struct node *requester)
{
	int reason;

	if (!echo_make_reply(skb, p, echo))
		return drop(skb, DROP_NO_TUNNEL, EGRESS);
	reason = tunnel_prepare(skb, requester, IDENTITY_REMOTE_NODE, false);
	if (reason)
		return drop(skb, reason, EGRESS);
	return bpf_redirect(tunnel_ifindex, 0);
}

/* Handles an echo or other message, which another node sends to this one with its own
 * identity. Any other packet goes to the host stack if it is for the underlay address,
 * and is dropped if it is for the pod-side address. In the latter case the address map
 * must place the source on the sending node, because replies are routed by that map. */
static __always_inline int handle_node_message(struct __sk_buff *skb, const struct packet *p, const struct node *sender,
					       bool pod_side)
{
	const struct address *src = NULL;
	struct echo echo;
	int type, verdict;

	if (pod_side) {
		src = address_lookup(&p->src);
		if (!src || src->kind != ADDRESS_REMOTE || !ip_addr_equal(&src->tunnel, &sender->address))
			return drop(skb, DROP_FOREIGN_IDENTITY, INGRESS);
	}
	type = echo_parse(skb, p, !pod_side, &echo);
	if (type && echo_was_fragmented(skb, p, sender, type))
		return TC_ACT_SHOT; /* That is the probe's result, so not counted as a drop. */
	switch (type) {
	case ECHO_REQUEST:
		return echo_send_reply(skb, p, &echo, sender);
	case ECHO_REPLY:
		echo_report_reply(sender, &echo);
		return TC_ACT_SHOT; /* Consumed, so not counted as a drop. */
	default:
		if (!pod_side && (verdict = guard_host(skb, sender, IDENTITY_REMOTE_NODE)) != PASS)
			return verdict;
		if (!pod_side)
			return to_host(skb, p, IDENTITY_REMOTE_NODE);
		if (p->protocol == IPPROTO_UDP && !src->identity &&
		    move_receive(skb, &sender->address, sender->cluster))
			return TC_ACT_SHOT;
		if (native_ifindex && p->protocol == IPPROTO_UDP && sender->cluster == own_cluster &&
		    native_message_receive(skb, p, true))
			return TC_ACT_SHOT;
		return drop(skb, DROP_NO_ENDPOINT, INGRESS);
	}
}

/* Returns why a node may not send a packet of intercept.c, or 0. An unknown source is a
 * new pod, whose reply must find its node, or an address outside the mesh. */
__noinline int check_intercepted(struct __sk_buff *skb, const struct packet *p, const struct ip_addr *node_addr)
{
	const struct intercept_header *header = packet_at(skb, 0, sizeof(*header));
	const struct address *address;
	__u32 identity;

	if (!header || !p || !node_addr)
		return DROP_MALFORMED;
	identity = bpf_ntohl(header->identity);
	address = address_lookup(&p->src);
	if (!address || !ip_addr_equal(&address->tunnel, node_addr)) {
		const bool learned = identity && address_learn(node_addr, &p->src, identity, false);

		if (address && !learned)
			return DROP_FOREIGN_IDENTITY;
	}
	if (endpoint_lookup(&p->dst) || is_host_address(&p->dst))
		return 0;
	/* The stack would forward a packet for a deleted pod, in plaintext. */
	address = address_lookup(&p->dst);
	return address && address->kind == ADDRESS_LOCAL ? 0 : DROP_NO_ENDPOINT;
}

/* Reports whether a node has masqueraded such a packet with an address that it does not publish. */
__noinline int has_unpublished_source(struct __sk_buff *skb, const struct packet *p)
{
	const struct intercept_header *header = packet_at(skb, 0, sizeof(*header));
	const struct address *address;

	if (!header || !p || header->identity)
		return false;

	address = address_lookup(&p->src);
	return !address || address->kind != ADDRESS_REMOTE;
}

/* Notes the origin of a packet of intercept.c, and prepares its return to its node. Returns 0 or
 * an enum drop_reason. */
static __noinline int note_intercepted(struct __sk_buff *skb, const struct packet *p, const struct node *node,
				       __u64 origin)
{
	const __u8 purpose = INTERCEPT_RESUME;

	if (origin_asks(origin) && has_unpublished_source(skb, p) && !held_source_add(p, &node->address))
		return DROP_TABLE_FULL;

	if (!(origin_asks(origin) && origin_note_count(skb, p)) && !origin_note_add(skb, p, origin, 0))
		return DROP_MALFORMED;
	if (bpf_skb_store_bytes(skb, __builtin_offsetof(struct intercept_header, purpose), &purpose, sizeof(purpose), 0))
		return DROP_MALFORMED;
	return tunnel_set_key(skb, node, INTERCEPT_VNI, segment_len(skb, p) > node->mtu) ? 0 : DROP_NO_TUNNEL;
}

/* Sends a returned packet through the device that intercept.c has taken it from. */
static __always_inline int resume_intercepted(struct __sk_buff *skb, const struct packet *p)
{
	const __u32 link = origin_link(skb, p);

	if (!link)
		return drop(skb, DROP_NO_CONNECTION, INGRESS);
	return forwarded(skb, EGRESS, bpf_redirect_neigh(link, NULL, 0, 0));
}

/* Treats a packet of intercept.c as outside.c would have on the primary plugin's device. */
static __always_inline int receive_intercepted(struct __sk_buff *skb, const struct packet *p, const struct node *node)
{
	const struct intercept_header *header = packet_at(skb, 0, sizeof(*header));
	int reason, verdict;
	__u64 origin;

	if (!header || node->cluster != chained_cluster)
		return drop(skb, DROP_FOREIGN_IDENTITY, INGRESS);
	origin = origin_make(header->origin_bits << ORIGIN_BITS_SHIFT, bpf_ntohl(header->origin_word));
	if (header->purpose == INTERCEPT_NOTE) {
		reason = note_intercepted(skb, p, node, origin);
		return reason ? drop(skb, reason, INGRESS) : bpf_redirect(tunnel_ifindex, 0);
	}
	if (header->purpose == INTERCEPT_HEADERS) {
		origin_note_add(skb, p, origin, 0);
		return TC_ACT_SHOT; /* Consumed, so not counted as a drop. */
	}
	if (header->purpose == INTERCEPT_RESUME)
		return resume_intercepted(skb, p);

	reason = check_intercepted(skb, p, &node->address);
	if (reason)
		return drop(skb, reason, INGRESS);
	origin_set(skb, origin);
	activity_received(skb, p, node);
	skb->tc_index |= NO_PEER_REQUEST;
	if (!outside_is_used() || endpoint_lookup(&p->dst))
		return host_receive(skb, IDENTITY_WORLD);

	skb->priority = INTERCEPT_TAG;
	host_policy_before_balance(skb, IDENTITY_WORLD);
	verdict = host_restore(skb);
	if (verdict == PASS)
		bpf_tail_call(skb, &balancer_program, 0);

	skb->priority = 0;
	return verdict;
}

/* Returns an answer to the node that asks. The policies add to it while an egress rule denies pods. */
static __always_inline int answer_send(struct __sk_buff *skb, const struct node *node)
{
	if (setting(SETTING_ORIGINS) & ORIGINS_DENY_BACKENDS) {
		skb->cb[0] = QUESTION_VNI;
		skb->cb[CB_ASKING_CLUSTER] = node->cluster;
		bpf_tail_call(skb, &policy_programs, PROGRAM_INGRESS);
	}
	return bpf_redirect(tunnel_ifindex, 0);
}

/* Handles a node's packet with QUESTION_VNI, and returns the tc verdict. */
static __always_inline int question_receive(struct __sk_buff *skb, const struct node *node)
{
	struct nat_work *work = nat_scratch();
	const struct question_header *header;
	int reason;

	if (!work || !packet_parse(skb, &work->headers) || !(header = packet_at(skb, 0, sizeof(*header))))
		return drop(skb, DROP_MALFORMED, INGRESS);

	if (header->kind == QUESTION) {
		reason = question_answer(skb, &node->address);
		return reason ? drop(skb, reason, INGRESS) : answer_send(skb, node);
	}
	if (header->kind == ANSWER && (header->flags & QUESTION_BACKEND))
		return backend_answer_accept(skb, &node->address, header->flags);

	reason = header->kind == ANSWER ? answer_accept(skb, &node->address) : DROP_MALFORMED;
	if (reason)
		return drop(skb, reason, INGRESS);
	return work->link ? bpf_redirect(work->link, BPF_F_INGRESS) : TC_ACT_SHOT; /* Consumed, so not counted as a drop. */
}

/* Like alias_to_local, but a reply keeps the address that its pod has dialed. */
static __always_inline bool source_to_local(struct __sk_buff *skb, const struct node *node, __u32 identity)
{
	if ((node->flags & NODE_RANGES) && identity_is_reserved(identity) && real_ip_replies(skb, &node->address))
		return true;
	return alias_to_local(skb, node);
}

/* Reports whether the packet that nat_read has parsed may be for kube-proxy or portmap. */
__noinline int is_for_listed_port(void)
{
	const struct nat_work *work = nat_scratch();

	return work && !work->packet.quoted &&
	       port_is_listed(work->packet.tuple.protocol, bpf_ntohs(work->packet.tuple.dport));
}

/* Records such a packet, whose forwarded replies may then pass despite no_transit. Returns
 * false if there is no room. */
static __always_inline bool track_forwarded_port(struct __sk_buff *skb)
{
	return !nat_read(skb) || !is_for_listed_port() || tunnel_track(skb, TUNNEL_ARRIVED);
}

/* Handles a packet that a node has returned. The node can thus make a pod send only to that node. */
static __always_inline int take_back(struct __sk_buff *skb, struct packet *p, const struct node *node)
{
	const struct endpoint *src;

	if (!return_restore(skb) || !packet_parse(skb, p))
		return drop(skb, DROP_MALFORMED, INGRESS);
	if (node->cluster == own_cluster || !is_node_address(node, &p->dst))
		return drop(skb, DROP_FOREIGN_IDENTITY, INGRESS);
	if ((node->flags & NODE_RANGES) && !real_ip_was_dialed(skb))
		return drop(skb, DROP_HOST_CLOSED, EGRESS);

	/* The L7 proxy and the NAT send for pods too, but only to what the peer shares. */
	src = endpoint_lookup(&p->src);

	/* A hidden pod has sent nothing. A forged packet would reveal it, and admit replies to it. */
	if (!src || scope_hides(node->cluster, src->identity))
		return drop(skb, DROP_HOST_CLOSED, EGRESS);
	return resend_from_pod(skb, src);
}

/* Records a packet to a pod whose replies have another way back. Returns false if there is no room. */
static __always_inline bool track_arrival(struct __sk_buff *skb, const struct node *node, const struct ip_addr *src,
					  const struct endpoint *dst, __u32 sender)
{
	if (node->cluster == chained_cluster) {
		if (!is_shared_pod_side(address_lookup(src)))
			return true;
		return tunnel_track(skb, identity_is_reserved(sender) || client_mac(skb) ? TUNNEL_ARRIVED : TUNNEL_PROXIED);
	}
	if ((dst->flags & ENDPOINT_RETURNED) && identity_is_reserved(sender))
		returned_flow_end(skb);
	if (in_both_meshes(src))
		return handover_track(skb, false);

	if (foreign_nat_applies(dst, sender))
		foreign_nat_track_tunnel(skb, sender);
	return true;
}

/* Reports whether native_receive_reply has sent a packet here, and readies it for the stack. */
static __always_inline bool take_native_reply(struct __sk_buff *skb)
{
	if (!native_ifindex || skb->mark != MARK_NATIVE_REPLY)
		return false;

	skb->mark = 0;
	bpf_skb_change_type(skb, PACKET_HOST);
	return true;
}

SEC("tc")
int from_overlay(struct __sk_buff *skb)
{
	const struct endpoint *dst;
	const struct node *node;
	struct ip_addr sender;
	__u32 identity;
	struct packet p;
	int verdict;

	if (!tunnel_get_key(skb, &sender, &identity) && !compact_get_key(skb, &sender, &identity))
		return take_native_reply(skb) ? PASS : drop(skb, DROP_NO_TUNNEL_KEY, INGRESS);
	node = node_lookup(&sender);
	if (!node)
		return drop(skb, DROP_UNKNOWN_NODE, INGRESS);
	if (!matches_tunnel_mode(skb, node, &sender))
		return drop(skb, DROP_CLEARTEXT, INGRESS);
	if (is_from_wireguard(skb)) {
		/* Clear the WireGuard tag, which is no longer needed. */
		skb->priority = 0;
		skb->mark = 0;
	}
	if (!packet_is_ip(skb))
		return drop(skb, DROP_NOT_IP, INGRESS);
	/* The inner MACs are arbitrary, so the kernel has classified the packet as
	 * another host's. */
	if (skb->pkt_type != PACKET_HOST)
		bpf_skb_change_type(skb, PACKET_HOST);
	if (identity == RETURNED_VNI)
		return take_back(skb, &p, node);
	if (identity == QUESTION_VNI)
		return question_receive(skb, node);
	if (!source_to_local(skb, node, identity) || !packet_parse(skb, &p))
		return drop(skb, DROP_MALFORMED, INGRESS);
	if (chained_cluster && identity == INTERCEPT_VNI)
		return receive_intercepted(skb, &p, node);
	if (chained_cluster && identity == CONFIRMATION_VNI)
		return confirmation_receive(skb, &p, node);
	if (identity == IDENTITY_REMOTE_NODE && !tcp_lacks_rst(skb, ETH_HLEN + p.header_len))
		identity = refused_identity(skb, &p, &node->address) ?: identity;
	if (identity == IDENTITY_REMOTE_NODE && ip_addr_is(&p.dst, &pod_side_address) && !is_node_address(node, &p.src))
		return handle_node_message(skb, &p, node, true);
	if (!may_send_as(node, identity, &p))
		return drop(skb, DROP_FOREIGN_IDENTITY, INGRESS);
	if (node_is_unproven(node) && uses_own_ip(node, identity, &p))
		return drop(skb, DROP_UNPROVEN_NODE, INGRESS);
	if (p.mac[0] == CLIENT_TAG && node->cluster != own_cluster)
		client_verify(skb, node->cluster, identity);

	activity_received(skb, &p, node);
	mss_clamp(skb, &p, node->mtu);
	dst = endpoint_lookup(&p.dst);
	if (dst && (verdict = check_destination(skb, &p, node, dst)))
		return refuse(skb, &p, node, verdict);
	if (dst && !track_arrival(skb, node, &p.src, dst, identity)) {
		record_drop(skb, DROP_TABLE_FULL, INGRESS);
		return reject_packet(skb) ? reject_through_tunnel(skb, dst->identity) : TC_ACT_SHOT;
	}
	if (dst && pod_tag_is_held(skb)) /* The pod may have lost its policies since it sent this. */
		return policy_call(skb, INGRESS, identity);
	if (dst)
		return endpoint_deliver(skb, &p, dst, identity, INGRESS);
	/* Before the next tag replaces the expected identity. */
	if (!is_pod_side(&p.dst) && !ip_addr_is(&p.dst, &node_address) && !ip_addr_is(&p.dst, &node_other))
		return refuse(skb, &p, node, DROP_NO_ENDPOINT);

	peer_client_tag(skb, node, identity);
	if (chained_cluster && is_peer_pod(identity) && !is_tcp_data(skb, &p) && !is_tcp_reply(skb, &p)) {
		origins_use_for_peer();
		origin_tag(skb, &p, identity, asks_for_backend(&p) && !beside_cilium ? ORIGIN_ASKS : 0);
	}
	if (is_pod_side(&p.dst)) {
		if (nat_reply(skb, &p, INGRESS, &verdict))
			return verdict;
		if (!is_tcp_reply(skb, &p))
			return drop(skb, DROP_NO_ENDPOINT, INGRESS);
		flow_received(skb, IDENTITY_HOST, identity);
		return forwarded(skb, INGRESS, PASS);
	}
	/* Only the node's own identity counts, so a pod's packet is never taken for an echo. */
	if (identity == IDENTITY_REMOTE_NODE)
		return handle_node_message(skb, &p, node, false);
	verdict = guard_host(skb, node, identity);
	if (verdict != PASS)
		return verdict;
	if (no_transit && node->cluster != own_cluster && !track_forwarded_port(skb))
		return drop(skb, DROP_TABLE_FULL, INGRESS);
	if (!outside_is_used())
		return to_host(skb, &p, identity);
	host_policy_before_balance(skb, identity);
	return balance(skb, &p, true, identity, &verdict) ? verdict : to_host(skb, &p, identity);
}

/* Returns the identity for a packet that no pod program has redirected: this node's, or
 * that of the proxy's client. */
static __always_inline __u32 sender_identity(struct __sk_buff *skb, const struct packet *p)
{
	const __u32 identity = is_pod_side(&p->src) ? identity_take_tag(skb) : 0;

	return identity_is_reserved(identity) && identity != IDENTITY_WORLD ? IDENTITY_REMOTE_NODE : identity;
}

/* Counts a packet from a host socket, which may be the proxy's on behalf of a client. */
static __always_inline void count_host_packet(struct __sk_buff *skb, const struct packet *p, const struct address *dst,
					      __u32 identity)
{
	if (identity == IDENTITY_REMOTE_NODE)
		identity = IDENTITY_HOST;
	if (dst->owner != own_cluster && !identity_is_reserved(dst->identity))
		flow_stats_add_leaving(skb, p, identity, dst->identity);
	flow_sent(skb, identity, dst->identity);
}

/* Sends an echo to the real address of a node that the address map holds under an
 * alias. No route leads to that address. */
static __always_inline int to_aliased_node(struct __sk_buff *skb, const struct packet *p)
{
	const struct node *node = node_lookup(&p->dst);
	int reason = DROP_UNUSED_ADDRESS;

	if (node && (node->flags & NODE_RANGES) && !skb->ingress_ifindex)
		reason = tunnel_prepare(skb, node, IDENTITY_REMOTE_NODE, false);
	return reason ? drop(skb, reason, EGRESS) : forwarded(skb, EGRESS, host_policy_call(skb, EGRESS, 0));
}

/* Returns the interface that leads to a remote pod's node without the tunnel. The one with this
 * node's address may be lo, or lead elsewhere. */
static __noinline __u32 uplink_to(struct __sk_buff *skb, const struct ip_addr *pod)
{
	const struct address *address = address_lookup(pod);
	struct nat_work *work = nat_scratch();
	__u32 link;

	if (!address || !work)
		return underlay_ifindex;

	work->to.src = ip_addr_load(&node_address);
	work->to.dst = address->tunnel;
	link = nat_route(skb, work, LOOPBACK_IFINDEX, 0);
	return link > LOOPBACK_IFINDEX && link != tunnel_ifindex ? link : underlay_ifindex;
}

/* Chained mode: names the backend in a reply that netfilter has translated for a peer's pod, as
 * backend_tag.h does for our own NAT. Returns 0 on success. */
static __noinline int name_translated_backend(struct __sk_buff *skb, const struct packet *p, const struct node *node)
{
	const __u64 origin = origin_get(skb);

	if (origin_is_held(origin))
		return 0;

	origin_clear(skb);
	if (!(origin_bits(origin) & ORIGIN_OWN_POD) || !is_host_address(&p->src) || p->fragment ||
	    (p->protocol != IPPROTO_UDP && !is_tcp_reply(skb, p)))
		return 0;
	return pod_tag_write(skb, node, origin_identity(origin), NULL, bpf_htons(origin_port(origin)));
}

/* Packets that a pod program redirected already have a tunnel key. The others come from
 * host processes, which reach remote pods through a route to this device. */
SEC("tc")
int to_overlay(struct __sk_buff *skb)
{
	const struct address *dst;
	const struct node *node;
	struct ip_addr remote;
	struct packet p;
	__u32 identity, link;
	bool checked, reply = false;
	int reason;

	if (tunnel_get_key(skb, &remote, &identity))
		return compact_send(skb); /* The program that set the key has called forwarded(). */
	if (!packet_is_ip(skb))
		return drop(skb, DROP_NOT_IP, EGRESS);
	if (!packet_parse(skb, &p))
		return drop(skb, DROP_MALFORMED, EGRESS);
	if (packet_is_link_local(&p))
		return drop(skb, DROP_IPV6_LINK_LOCAL, EGRESS);
	if (chained_cluster && skb->priority == TRANSLATED_REPLY_TAG) {
		/* A request to a load balancer's IP never comes through the tunnel. */
		if (underlay_ifindex && !is_host_address(&p.src) && !is_pod_side(&p.src)) {
			skb->priority = REPLY_TAG;
			return forwarded(skb, EGRESS, reply_redirect(skb, uplink_to(skb, &p.dst)));
		}
		skb->priority = 0;
	}
	if (no_transit && skb->ingress_ifindex && !(ip_addr_is(&p.src, &node_address) && tunnel_track(skb, TUNNEL_RETURNS)))
		return drop(skb, DROP_SPOOFED_ADDRESS, EGRESS);
	dst = address_lookup(&p.dst);
	if (!dst || dst->kind != ADDRESS_REMOTE)
		return to_aliased_node(skb, &p);
	if (skb->priority == REPLY_TAG) { /* A reset that the agent sends to a node port's client. */
		skb->priority = 0;
		reply = true;
	}
	reason = host_translate(skb);
	if (reason)
		return drop(skb, reason, EGRESS);
	if (outside_is_used() && !nat_host_reply(skb, &p, &link, &reply))
		return drop(skb, DROP_MALFORMED, EGRESS);
	node = node_lookup(&dst->tunnel);
	checked = is_checked_here(skb, &p.src);
	identity = is_from_gateway(skb) ? IDENTITY_INGRESS : sender_identity(skb, &p);
	if (node && reply && l7_has_address(&p.src) && proxy_tag_write(skb, node))
		return drop(skb, DROP_MALFORMED, EGRESS);
	if (chained_cluster && node && name_translated_backend(skb, &p, node))
		return drop(skb, DROP_MALFORMED, EGRESS);
	if (identity & SENDER_MASQUERADED) {
		if (node && pod_tag_write(skb, node, identity & ~SENDER_MASQUERADED, NULL, 0))
			return drop(skb, DROP_MALFORMED, EGRESS);
		identity = IDENTITY_WORLD;
	}
	if (node && !identity_is_reserved(identity) && scope_hides(node->cluster, identity))
		return drop(skb, DROP_SCOPE_SOURCE, EGRESS); /* the proxy's client */
	if (node && node->cluster != own_cluster && !reply && !is_pod_side(&p.src) && !is_tcp_reply(skb, &p) &&
	    !host_admit_replies(skb, node->cluster))
		return drop(skb, DROP_TABLE_FULL, EGRESS);
	if (!reply && node && node->mode != NODE_CLOSED)
		count_host_packet(skb, &p, dst, identity);
	reason = tunnel_prepare(skb, node, identity, node && packet_fit(skb, &p, node) == FIT_IN_FRAGMENTS);
	if (reason)
		return drop(skb, reason, EGRESS);
	activity_sent(skb, &p, node);
	expected_identity_set(skb, node, host_expects(skb, &p), dst->identity);
	if (checked)
		checked_set(skb);
	mss_clamp(skb, &p, node->mtu);
	if (chained_cluster && origin_is_held(origin_get(skb)) && held_tag_from_origin(skb, node))
		return drop(skb, DROP_MALFORMED, EGRESS);
	return forwarded(skb, EGRESS, reply ? PASS : host_policy_call(skb, EGRESS, 0));
}

char _license[] SEC("license") = "Dual MIT/GPL";
