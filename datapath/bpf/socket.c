/* Socket-level load balancing: the cgroup's connect, sendmsg, recvmsg and getpeername
 * hooks. Packets then carry no Service's address, except those to the node's proxy.
 * lib/nat_pods.h handles the packets that these hooks do not see, or leave alone.
 *
 * IPv6 sockets may use IPv4 peers, as ::ffff:a.b.c.d. The verifier lets a hook access
 * the address fields of only one family, so each hook reads and writes its own, around
 * shared logic. */
#include "lib/alias_ranges.h"
#include "lib/drops.h"
#include "lib/flow_table.h"
#include "lib/gateway.h"
#include "lib/handover_ports.h"
#include "lib/handover_stage.h"
#include "lib/host_addresses.h"
#include "lib/identity.h"
#include "lib/l7.h"
#include "lib/l7_targets.h"
#include "lib/learned_addresses.h"
#include "lib/local_redirects.h"
#include "lib/net.h"
#include "lib/pod_side.h"
#include "lib/policy_sockets.h"
#include "lib/proxy_route.h"
#include "lib/services.h"
#include "lib/sidecars.h"
#include "lib/socket_backends.h"
#include "lib/socket_choice.h"
#include "lib/socket_translations.h"
#include "lib/tcp_peers.h"
#include "lib/udp_peers.h"
#include "lib/udp_send.h"
#include "lib/udp_sockets.h"

#define ALLOW 1
#define REJECT 0

#define ENOTCONN 107
#define ECONNREFUSED 111

static __always_inline struct peer peer_read4(const struct bpf_sock_addr *ctx)
{
	struct peer peer = {
		.address = ip_addr_v4(ctx->user_ip4),
		.port = (__be16)ctx->user_port,
	};

	return peer;
}

static __always_inline void peer_write4(struct bpf_sock_addr *ctx, const struct peer *peer)
{
	ctx->user_ip4 = ip_addr_to_v4(&peer->address);
	ctx->user_port = peer->port;
}

static __always_inline struct peer peer_read6(const struct bpf_sock_addr *ctx)
{
	struct peer peer = { .port = (__be16)ctx->user_port };
	__be32 *words = (__be32 *)peer.address.bytes;

	words[0] = ctx->user_ip6[0];
	words[1] = ctx->user_ip6[1];
	words[2] = ctx->user_ip6[2];
	words[3] = ctx->user_ip6[3];
	return peer;
}

static __always_inline void peer_write6(struct bpf_sock_addr *ctx, const struct peer *peer)
{
	const __be32 *words = (const __be32 *)peer->address.bytes;

	ctx->user_ip6[0] = words[0];
	ctx->user_ip6[1] = words[1];
	ctx->user_ip6[2] = words[2];
	ctx->user_ip6[3] = words[3];
	ctx->user_port = peer->port;
}

/* Returns the protocol under which the socket's frontends are stored, or 0. */
static __always_inline __u8 frontend_protocol(const struct bpf_sock_addr *ctx)
{
	switch (ctx->protocol) {
	case IPPROTO_TCP:
	case IPPROTO_MPTCP:
		return IPPROTO_TCP;
	case IPPROTO_UDP:
		return IPPROTO_UDP;
	default:
		return 0;
	}
}

static __always_inline struct translation_key translation_key(struct bpf_sock_addr *ctx, const struct peer *backend,
							      __u8 protocol)
{
	struct translation_key key = {
		.cookie = bpf_get_socket_cookie(ctx),
		.address = backend->address,
		.port = backend->port,
		.protocol = protocol,
		.cluster = CLUSTER_MESH,
	};

	return key;
}

/* Reports whether an address is a pod's loopback rather than the host's. Each network
 * namespace has its own. */
static __always_inline bool is_pod_loopback(struct bpf_sock_addr *ctx, const struct ip_addr *a)
{
	const __be32 *words = (const __be32 *)a->bytes;

	if (ip_addr_is_v4(a) ? a->bytes[12] != 127 : words[0] || words[1] || words[2] || words[3] != bpf_htonl(1))
		return false;
	return bpf_get_netns_cookie(ctx) != node_namespace;
}

/* Reports whether the caller is the gateway proxy. Its connections bypass the pods'
 * proxy, which would forward them with the node's identity. */
static __always_inline bool is_gateway(struct bpf_sock_addr *ctx)
{
	return gateway_uid && (__u32)bpf_get_current_uid_gid() == gateway_uid &&
	       bpf_get_netns_cookie(ctx) == node_namespace;
}

/* Reports a rejected connect() or sendmsg(). The socket has no address yet, so the
 * agent finds the pod by its network namespace. Returns 0. */
__noinline int flow_no_backend(const struct peer *service, __u32 protocol, __u64 namespace)
{
	struct flow_event *event;

	if (!service || !flow_may_report(DROP_NO_BACKEND))
		return 0;
	/* Built in the ring buffer: a flow_entry for flow_report is too large for the
	 * stack, and socket programs can be preempted, which rules out per-CPU space. */
	event = flow_event_reserve(EVENT_DROPPED, DROP_NO_BACKEND, namespace);
	if (!event)
		return 0;
	event->total = event->added = (struct flow_counts){};
	event->tuple = (struct flow_tuple){ .remote = service->address,
					    .remote_port = service->port,
					    .protocol = protocol };
	event->info = (struct flow_info){ .service = service->address, .service_port = service->port };
	event->state = 0;
	bpf_ringbuf_submit(event, BPF_RB_NO_WAKEUP);
	return 0;
}

/* Returns 0. It is a global function so that it is verified only once. */
__noinline int translation_store(struct bpf_sock_addr *ctx, const struct translation_key *backend,
				 const struct translation *dialed)
{
	struct translation_key key;
	struct translation service;

	if (!backend || !dialed)
		return 0;
	key = *backend; /* Linux 6.1 rejects a global function's argument as a map key or value. */
	service = *dialed;
	if (key.protocol == IPPROTO_UDP) {
		udp_direct_find(ctx, &key, true);
		udp_remember(ctx, &key, &service, 0);
	}
	bpf_map_update_elem(&translations, &key, &service, BPF_ANY);
	return 0;
}

/* Replaces a socket's peer, and remembers the original for to_service. */
static __always_inline void translate(struct bpf_sock_addr *ctx, struct peer *peer, const struct ip_addr *address,
				      __be16 port, __u8 protocol)
{
	const struct translation service = { .address = peer->address, .port = peer->port };
	struct translation_key key;

	peer->address = *address;
	peer->port = port;
	key = translation_key(ctx, peer, protocol);
	translation_store(ctx, &key, &service);
}

/* Reports whether the host's network is a backend of a local redirect. */
static __always_inline bool host_is_backend(const struct frontend *f, const struct ip_addr *to)
{
	struct ip_addr own = ip_addr_load(&node_address);

	if (ip_addr_is_v4(&own) != ip_addr_is_v4(to))
		own = ip_addr_load(&node_other);
	return is_redirect_backend(f->service, &own);
}

/* Returns the frontend that translates a socket's peer, or NULL. */
static __noinline const struct frontend *socket_frontend(struct bpf_sock_addr *ctx, const struct peer *peer,
							 __u8 protocol)
{
	const struct frontend *f = local_redirect(&peer->address, peer->port, protocol);

	if (f && (f->flags & FRONTEND_EXEMPTS_BACKENDS)) {
		/* A socket has no source address yet, so a pod's packets decide. */
		if (bpf_get_netns_cookie(ctx) != node_namespace)
			return NULL;
		if (host_is_backend(f, &peer->address))
			f = NULL;
	}
	if (!f)
		f = frontend_lookup(&peer->address, peer->port, protocol);
	if (!f || is_pod_loopback(ctx, &peer->address) || has_sidecar(bpf_get_netns_cookie(ctx)))
		return NULL;
	return (f->flags & FRONTEND_POLICY_ONLY) && !policy_needs_backend(bpf_get_netns_cookie(ctx)) ? NULL : f;
}

/* Rejects a call for a Service without a backend. Returns the hook's verdict. */
static __always_inline int refuse(struct bpf_sock_addr *ctx, const struct peer *service, __u8 protocol)
{
	count_drop(DROP_NO_BACKEND, EGRESS, 0);
	if (flows_enabled)
		flow_no_backend(service, protocol, bpf_get_netns_cookie(ctx));
	bpf_set_retval(-ECONNREFUSED);
	return REJECT;
}

/* Not inlined, to keep its key out of the deepest calls. */
static __noinline void forget_translation(struct bpf_sock_addr *ctx, const struct peer *peer)
{
	const struct translation_key key = translation_key(ctx, peer, IPPROTO_UDP);

	socket_backend_forget(ctx, &peer->address);
	udp_forget(ctx, &key);
}

/* Replaces a Service's address with a backend's for connect(), unless the proxy handles its
 * connections. Returns the hook's verdict. */
static __always_inline int to_backend(struct bpf_sock_addr *ctx, struct peer *peer)
{
	const __u8 protocol = frontend_protocol(ctx);
	const struct frontend *frontend = protocol ? socket_frontend(ctx, peer, protocol) : NULL;
	struct peer backend = *peer;

	if (!frontend) {
		if (protocol == IPPROTO_UDP)
			forget_translation(ctx, peer);
		return ALLOW;
	}
	if ((frontend->flags & (FRONTEND_L7 | FRONTEND_L7_TARGET)) && !is_gateway(ctx)) {
		const struct l7_target *target = l7_target_of(frontend, &peer->address, peer->port, false);

		if (target)
			translate(ctx, peer, &target->address, target->port, protocol);
		if (target || l7_accepts(frontend, &peer->address, protocol))
			return ALLOW;
	}
	/* A UDP socket may connect after its first exchange. */
	if (!socket_choose(ctx, frontend, protocol == IPPROTO_UDP ? udp_kept_backend(ctx, peer) : 0, &backend))
		return refuse(ctx, peer, protocol);
	socket_backend_remember(ctx, &backend.address, frontend->service);
	translate(ctx, peer, &backend.address, backend.port, protocol);
	return ALLOW;
}

/* Replaces the Service that a UDP socket is connected to with its backend, which alone can
 * reply to it. Returns false for any other address. */
static __noinline bool to_connected_backend(struct bpf_sock_addr *ctx, struct peer *peer)
{
	const __u64 cookie = bpf_get_socket_cookie(ctx);
	const struct udp_peer *record = bpf_map_lookup_elem(&udp_peers, &cookie);

	if (!record || record->service_port != peer->port || !ip_addr_equal(&record->service, &peer->address))
		return false;
	peer->address = record->backend;
	peer->port = record->backend_port;
	return true;
}

/* Translates the address of one datagram. Returns the hook's verdict. */
static __always_inline int send_to(struct bpf_sock_addr *ctx, struct peer *peer)
{
	const struct frontend *frontend;

	if (ctx->protocol != IPPROTO_UDP)
		return ALLOW;
	frontend = socket_frontend(ctx, peer, IPPROTO_UDP);
	if (!frontend) {
		udp_send_direct(ctx, peer);
		return ALLOW;
	}

	if (ctx->sk->state == BPF_TCP_ESTABLISHED && to_connected_backend(ctx, peer))
		return ALLOW;
	if (!udp_send_to_service(ctx, frontend, peer))
		return refuse(ctx, peer, IPPROTO_UDP);
	socket_backend_remember(ctx, &peer->address, frontend->service);
	return ALLOW;
}

/* Replaces a backend's address with the Service address that the socket used. */
static __always_inline void to_service(struct bpf_sock_addr *ctx, struct peer *peer)
{
	const __u8 protocol = frontend_protocol(ctx);
	const struct translation *service;
	struct translation_key key;

	if (!protocol)
		return;
	key = translation_key(ctx, peer, protocol);
	service = bpf_map_lookup_elem(&translations, &key);
	if (service) {
		peer->address = service->address;
		peer->port = service->port;
	} else if (!connected_service(ctx->sk, &key, &peer->address, &peer->port) && protocol == IPPROTO_UDP) {
		udp_recall(ctx, &key, peer);
	}
}

/* Records a UDP socket's backend, or deletes the record if its peer is not a Service. */
static __always_inline void record_udp_peer(struct bpf_sock_addr *ctx, const struct peer *requested,
					    const struct peer *selected)
{
	const struct udp_peer record = {
		.service = requested->address,
		.service_port = requested->port,
		.backend = selected->address,
		.backend_port = selected->port,
		.process = bpf_get_current_pid_tgid() >> 32,
	};

	udp_track(ctx, &record);
}

/* Records a TCP socket's backend, if its peer is a Service. */
static __always_inline void record_tcp_peer(struct bpf_sock_addr *ctx, const struct peer *requested,
					    const struct peer *selected)
{
	struct tcp_peer *record;

	if (requested->port == selected->port && ip_addr_equal(&requested->address, &selected->address))
		return;
	record = bpf_sk_storage_get(&tcp_peers, ctx->sk, NULL, BPF_SK_STORAGE_GET_F_CREATE);
	if (!record)
		return;
	record->service = requested->address;
	record->service_port = requested->port;
	record->backend = selected->address;
	record->backend_port = selected->port;
}

/* Replaces UDP_RECONNECT_ADDRESS, with which the agent requests a new backend, with the
 * Service that the socket is connected to. Returns false if it is no longer connected
 * to one. */
static __always_inline bool resolve_reconnect(struct bpf_sock_addr *ctx, struct peer *peer)
{
	const struct ip_addr reconnect = ip_addr_v4(bpf_htonl(UDP_RECONNECT_ADDRESS));
	const struct udp_peer *record;
	__u64 cookie;

	if (peer->port || !ip_addr_equal(&peer->address, &reconnect))
		return true;
	cookie = bpf_get_socket_cookie(ctx);
	record = bpf_map_lookup_elem(&udp_peers, &cookie);
	if (!record || !ctx->sk || ctx->sk->state != BPF_TCP_ESTABLISHED)
		return false;
	peer->address = record->service;
	peer->port = record->service_port;
	return true;
}

/* Prepares a connection that a proxy makes from a pod-side address. Returns the hook's verdict. */
static __always_inline int from_proxy(struct bpf_sock_addr *ctx, const struct ip_addr *source, const struct peer *peer,
				      bool v4)
{
	bool routed;

	if (!is_pod_side(source) || bpf_get_netns_cookie(ctx) != node_namespace)
		return ALLOW;
	if (ctx->protocol != IPPROTO_UDP)
		socket_backend_remember(ctx, &peer->address, 0);
	/* With pod CIDRs, the primary plugin carries the gateway proxy's connections, unless it would lose their mark. */
	routed = numbered_cluster || (chained_cluster && (!is_gateway(ctx) || ctx->sk->priority == GATEWAY_CHECKED));
	if (!is_replaced(&peer->address) && !is_fenced(&peer->address) &&
	    (!routed || proxy_route(ctx, &peer->address, v4)))
		return ALLOW;
	bpf_set_retval(-ECONNREFUSED);
	return REJECT;
}

/* Reports whether a host process's new connection is taken over from Cilium's ClusterMesh.
 * A route would divert the open ones too. Cilium's proxies mark their sockets, and a UDP
 * socket may go on to other destinations. */
static __always_inline bool takes_over_host(struct bpf_sock_addr *ctx, const struct peer *peer)
{
	if (!handover || ctx->protocol != IPPROTO_TCP || bpf_get_netns_cookie(ctx) != node_namespace ||
	    ctx->sk->mark || ctx->sk->bound_dev_if || !in_both_meshes(&peer->address))
		return false;
	return handover_reached(HANDOVER_NEW) || bpf_sk_storage_get(&tcp_peers, ctx->sk, NULL, 0);
}

/* Reports whether a pod's socket has been translated, and needs handover_reserve_port. On
 * the host, netfilter's NAT resolves such clashes. */
static __always_inline bool needs_own_port(struct bpf_sock_addr *ctx)
{
	return handover && ctx->protocol == IPPROTO_TCP && !ctx->sk->src_port &&
	       bpf_get_netns_cookie(ctx) != node_namespace && bpf_sk_storage_get(&tcp_peers, ctx->sk, NULL, 0);
}

/* The socket priority with which the agent asks for no translation; see k8s/directdial. */
#define DIRECT_TAG 0xca000007
#define SO_PRIORITY 12

/* Clears a host socket's DIRECT_TAG, and reports whether it had one. */
static __noinline bool take_direct_tag(struct bpf_sock_addr *ctx)
{
	int priority = 0;

	if (ctx->sk->priority != DIRECT_TAG || bpf_get_netns_cookie(ctx) != node_namespace)
		return false;

	bpf_setsockopt(ctx, SOL_SOCKET, SO_PRIORITY, &priority, sizeof(priority));
	return true;
}

/* Handles connect(), choosing a backend if the peer is a Service. Returns the hook's verdict. */
static __always_inline int connect_to(struct bpf_sock_addr *ctx, struct peer *peer)
{
	const bool udp = ctx->protocol == IPPROTO_UDP;
	struct peer requested;
	int verdict;

	if (take_direct_tag(ctx))
		return ALLOW;
	if (udp && !resolve_reconnect(ctx, peer)) {
		bpf_set_retval(-ENOTCONN);
		return REJECT;
	}
	requested = *peer;
	verdict = to_backend(ctx, peer);
	if (verdict == ALLOW && udp)
		record_udp_peer(ctx, &requested, peer);
	else if (verdict == ALLOW)
		record_tcp_peer(ctx, &requested, peer);
	return verdict;
}

SEC("cgroup/connect4")
int connect4(struct bpf_sock_addr *ctx)
{
	struct peer peer = peer_read4(ctx);
	const int verdict = connect_to(ctx, &peer);
	const struct ip_addr source = ip_addr_v4(ctx->sk->src_ip4);

	peer_write4(ctx, &peer);
	if (takes_over_host(ctx, &peer))
		host_route(ctx, &source, &peer.address, true);
	if (needs_own_port(ctx))
		handover_reserve_port(ctx, &source, true);
	return verdict == ALLOW ? from_proxy(ctx, &source, &peer, true) : REJECT;
}

SEC("cgroup/connect6")
int connect6(struct bpf_sock_addr *ctx)
{
	struct peer peer = peer_read6(ctx);
	const int verdict = connect_to(ctx, &peer);
	const struct ip_addr source = socket_source6(ctx->sk);

	peer_write6(ctx, &peer);
	if (takes_over_host(ctx, &peer))
		host_route(ctx, &source, &peer.address, false);
	if (needs_own_port(ctx))
		handover_reserve_port(ctx, &source, false);
	return verdict == ALLOW ? from_proxy(ctx, &source, &peer, false) : REJECT;
}

SEC("cgroup/sendmsg4")
int sendmsg4(struct bpf_sock_addr *ctx)
{
	struct peer peer = peer_read4(ctx);
	const int verdict = send_to(ctx, &peer);

	peer_write4(ctx, &peer);
	return verdict;
}

/* Only for IPv6 peers: the kernel runs sendmsg4 for an IPv6 socket's datagrams to IPv4 peers. */
SEC("cgroup/sendmsg6")
int sendmsg6(struct bpf_sock_addr *ctx)
{
	struct peer peer = peer_read6(ctx);
	const int verdict = send_to(ctx, &peer);

	peer_write6(ctx, &peer);
	return verdict;
}

SEC("cgroup/recvmsg4")
int recvmsg4(struct bpf_sock_addr *ctx)
{
	struct peer peer = peer_read4(ctx);

	to_service(ctx, &peer);
	peer_write4(ctx, &peer);
	return ALLOW;
}

SEC("cgroup/recvmsg6")
int recvmsg6(struct bpf_sock_addr *ctx)
{
	struct peer peer = peer_read6(ctx);

	to_service(ctx, &peer);
	peer_write6(ctx, &peer);
	return ALLOW;
}

SEC("cgroup/getpeername4")
int getpeername4(struct bpf_sock_addr *ctx)
{
	struct peer peer = peer_read4(ctx);

	to_service(ctx, &peer);
	peer_write4(ctx, &peer);
	return ALLOW;
}

SEC("cgroup/getpeername6")
int getpeername6(struct bpf_sock_addr *ctx)
{
	struct peer peer = peer_read6(ctx);

	to_service(ctx, &peer);
	peer_write6(ctx, &peer);
	return ALLOW;
}

static __always_inline void tcp_release(struct bpf_sock *sk)
{
	const struct tcp_peer *peer = bpf_sk_storage_get(&tcp_peers, sk, NULL, 0);
	struct translation_key key = { .protocol = IPPROTO_TCP, .cluster = CLUSTER_MESH };

	if (!peer)
		return;
	key.cookie = bpf_get_socket_cookie(sk);
	key.address = peer->backend;
	key.port = peer->backend_port;
	bpf_map_delete_elem(&translations, &key);
}

/* Deletes the entries of a closed socket. */
SEC("cgroup/sock_release")
int sock_release(struct bpf_sock *sk)
{
	if (sk->protocol == IPPROTO_UDP)
		udp_release(sk);
	else
		tcp_release(sk);
	return ALLOW;
}

char _license[] SEC("license") = "Dual MIT/GPL";
