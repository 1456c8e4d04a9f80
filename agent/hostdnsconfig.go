package agent

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"causeway/internal/validate"
	"causeway/lb"
)

// HostDNSConfig configures Service names on a host without Kubernetes.
type HostDNSConfig struct {
	// Resolve the names of this cluster's Services, and of peers' global and exported
	// ones, on this host and in its containers. Default false.
	Enabled bool `json:"enabled,omitempty"`
	// The cluster domain, as in NAME.NAMESPACE.svc.DOMAIN. Default cluster.local.
	Domain string `json:"domain,omitempty"`
	// Only serve the names at 127.0.0.153, and configure neither systemd-resolved nor
	// /etc/resolv.conf. Default false.
	Manual bool `json:"manual,omitempty"`
}

func (h HostDNSConfig) domain() string { return cmp.Or(h.Domain, "cluster.local") }

func (h HostDNSConfig) check(kubernetes bool) error {
	if h.Enabled && kubernetes {
		return errors.New("hostDNS.enabled is for hosts without Kubernetes: remove it, and use cluster DNS")
	}
	const maxLength = 253 - 2*len(".") - 2*63 - len("svc.") // Any Service's name fits.
	valid := len(h.Domain) <= maxLength && !strings.HasSuffix("."+h.Domain, "."+lb.ClustersetDomain)
	for label := range strings.SplitSeq(h.domain(), ".") {
		valid = valid && validate.Name("", label) == nil
	}
	if !valid {
		return fmt.Errorf("hostDNS.domain %q: want a lower-case domain outside %s, of at most %d characters and "+
			"without a final dot", h.Domain, lb.ClustersetDomain, maxLength)
	}
	return nil
}
