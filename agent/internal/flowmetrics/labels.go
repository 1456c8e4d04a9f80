package flowmetrics

import (
	"net/http"
	"strconv"
	"sync"

	"causeway/observe/hubble"
)

func methodLabel(method string) string {
	switch method {
	case "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH":
		return method
	}
	return other
}

// statuses has the class, such as 5xx, in place of an unregistered status.
var statuses = sync.OnceValue(func() *[600]string {
	all := &[600]string{"0"}
	for status := 1; status < len(all); status++ {
		all[status] = strconv.Itoa(status)
		if http.StatusText(status) == "" {
			all[status] = strconv.Itoa(status/100) + "xx"
		}
	}
	return all
})

func statusLabel(status int) string {
	if all := statuses(); status >= 0 && status < len(all) {
		return all[status]
	}
	return other
}

func qtypeLabel(qtype string) string {
	switch qtype {
	case "A", "AAAA", "ANY", "CAA", "CNAME", "HTTPS", "MX", "NAPTR", "NS", "PTR", "SOA", "SRV", "SVCB", "TXT":
		return qtype
	}
	return other
}

// rcodeNames are Hubble's, by number.
var rcodeNames = [...]string{
	"No Error", "Format Error", "Server Failure", "Non-Existent Domain", "Not Implemented", "Query Refused",
}

func rcodeLabel(rcode string) string {
	if n := hubble.RCode(rcode); n < uint32(len(rcodeNames)) {
		return rcodeNames[n]
	}
	return other
}

// The names of ICMP types are Hubble's, without the code.
var (
	icmpv4Types = map[uint8]string{
		0: "EchoReply", 3: "DestinationUnreachable", 5: "Redirect", 8: "EchoRequest", 11: "TimeExceeded",
		12: "ParameterProblem",
	}
	icmpv6Types = map[uint8]string{
		1: "DestinationUnreachable", 2: "PacketTooBig", 3: "TimeExceeded", 4: "ParameterProblem",
		128: "EchoRequest", 129: "EchoReply",
		133: "RouterSolicitation", 134: "RouterAdvertisement", 135: "NeighborSolicitation",
		136: "NeighborAdvertisement", 137: "Redirect",
	}
)
