/* Finds an address among a Service's backends. No map has them by address, so the cost grows
 * with the Service. */
#pragma once

#include "net.h"
#include "services.h"

struct backend_search {
	struct ip_addr address;
	__u32 service;
	__u32 group; /* enum backend_group */
	__u32 found;
};

static long backend_search_slot(__u32 index, struct backend_search *search)
{
	const struct slot_key slot = { .service = search->service, .index = index, .group = search->group };
	const __u32 *number = lazy_lookup(&slots_slot, &slot);
	const struct backend *backend = number ? lazy_lookup(&backends_slot, number) : NULL;

	search->found = backend && ip_addr_equal(&backend->address, &search->address);
	return !number || search->found;
}

/* Reports whether a group of a Service's backends has one at an address. */
__noinline int group_has_address(__u32 service, __u32 group, const struct ip_addr *a)
{
	struct backend_search search = { .service = service, .group = group };

	if (!a)
		return false;
	search.address = *a;
	bpf_loop(SLOTS_MAX, backend_search_slot, &search, 0);
	return search.found;
}
