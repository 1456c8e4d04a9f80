/* Steers new connections to the gateway proxy and the L7 proxy: sk_lookup in the host
 * network namespace. It runs once per connection to a local address, from pods and host
 * processes alike. */
#include "lib/gateway.h"
#include "lib/host_addresses.h"
#include "lib/l7.h"
#include "lib/net.h"
#include "lib/pod_side.h"
#include "lib/policy_programs.h"
#include "lib/protocols.h"
#include "lib/services.h"

static __always_inline struct ip_addr local_address(const struct bpf_sk_lookup *ctx)
{
	struct ip_addr a = {};
	__be32 *words = (__be32 *)a.bytes;
	__be32 v4 = ctx->local_ip4;

	OPAQUE(v4);
	if (ctx->family == AF_INET)
		return ip_addr_v4(v4);
	words[0] = ctx->local_ip6[0];
	words[1] = ctx->local_ip6[1];
	words[2] = ctx->local_ip6[2];
	words[3] = ctx->local_ip6[3];
	return a;
}

static __always_inline int assign(struct bpf_sk_lookup *ctx, void *listener)
{
	long failed;

	if (!listener)
		return SK_DROP;
	failed = bpf_sk_assign(ctx, listener, 0);
	bpf_sk_release(listener);
	return failed ? SK_DROP : SK_PASS;
}

static __always_inline bool is_gateway_port(const struct ip_addr *a, __u32 port)
{
	const struct ip_addr any = {};

	if (gateway_port_kind(a, port))
		return true;
	return gateway_port_kind(&any, port) &&
	       (ip_addr_is(a, &node_address) || ip_addr_is(a, &node_other) || host_has_address(a));
}

/* Assigns policy redirects and connections to L7 frontends or Gateways to their proxy.
 * Other traffic to such a frontend's address is rejected: the address is local, but the
 * host's listeners are not part of the Service. */
SEC("sk_lookup")
int to_proxy(struct bpf_sk_lookup *ctx)
{
	const struct ip_addr address = local_address(ctx);
	const __u32 protocol = ctx->protocol, port = ctx->local_port;
	const struct frontend *frontend;

	if (port == REDIRECT_PORT && protocol == IPPROTO_TCP && is_pod_side(&address))
		return assign(ctx, l7_listener(&address));
	if (protocol == IPPROTO_TCP && gateway_is_used() && is_gateway_port(&address, port))
		return assign(ctx, gateway_listener(&address));
	if (ip_addr_is(&address, &node_address))
		return SK_PASS;
	if (!l7_has_address(&address))
		return gateway_is_virtual(&address) ? SK_DROP : SK_PASS;
	if (protocol != IPPROTO_TCP)
		return SK_DROP;
	frontend = frontend_lookup(&address, bpf_htons(port), IPPROTO_TCP);
	if (!frontend || !frontend_is_l7(frontend, IPPROTO_TCP))
		return SK_DROP;
	return assign(ctx, l7_listener(&address));
}

char _license[] SEC("license") = "Dual MIT/GPL";
