/* Frontends for external clients: node ports and external IPs. */
#pragma once

#include "lazy_map.h"
#include "net.h"
#include "services.h"
#include "settings.h"

LAZY_MAP(outside_frontends, BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC, FRONTENDS_MAX, struct frontend_key, struct frontend);

static __always_inline bool outside_is_used(void)
{
	return setting(SETTING_OUTSIDE_USED);
}

static __always_inline const struct frontend *outside_lookup(const struct ip_addr *address, __be16 port, __u8 protocol)
{
	struct frontend_key key = {
		.address = *address,
		.port = port,
		.protocol = protocol,
		.cluster = CLUSTER_MESH,
	};

	return lazy_lookup(&outside_frontends_slot, &key);
}
