package causes

import (
	"fmt"
	"slices"
	"strings"

	"causeway/observe/api"
)

// checkCertificates reports those that a listener presents to the subject's clients.
func (d *diagnosis) checkCertificates(
	g api.Gateway, l api.GatewayListener, routes map[api.ObjectRef]api.GatewayRoute, whole bool,
) {
	for _, c := range l.Certificates {
		// An IngressClass's listener has the certificates of unrelated hosts.
		covers := func(ref api.ObjectRef) bool {
			r := routes[ref]
			return slices.ContainsFunc(r.Backends, func(b api.RouteBackend) bool { return serviceOf(b.Service) == d.subject }) &&
				slices.ContainsFunc(r.Hostnames, func(host string) bool {
					_, domain, _ := strings.Cut(host, ".")
					return slices.Contains(c.DNSNames, host) || slices.Contains(c.DNSNames, "*."+domain)
				})
		}
		if !whole && len(l.Certificates) > 1 && !slices.ContainsFunc(l.Routes, covers) {
			continue
		}

		presented := []api.UsedCertificate{{GatewayCertificate: c, Role: api.RoleKeyPair}}
		for _, issuer := range d.Gateways.Certificates {
			if issuer.ObjectRef == c.ObjectRef && issuer.Role == api.RoleIssuer {
				presented = append(presented, issuer)
			}
		}
		for _, one := range presented {
			text := fmt.Sprintf("%s, which listener %s of %s presents, %s", one.Title(), l.Name, g.ObjectRef, one.Fault(d.Now))
			d.reportCertificate(one, text, Failing)
		}
	}
}

// checkOtherCertificates reports the CAs and the client certificates of the objects on the
// subject's path. users says of each whether all of its traffic is the subject's.
func (d *diagnosis) checkOtherCertificates(users map[api.ObjectRef]bool) {
	presented := map[api.ObjectRef]bool{}
	for _, g := range d.Gateways.Gateways {
		for _, l := range g.Listeners {
			for _, c := range l.Certificates {
				presented[c.ObjectRef] = true
			}
		}
	}

	for _, c := range d.Gateways.Certificates {
		onPath := slices.ContainsFunc(c.Users, func(user api.ObjectRef) bool { _, ok := users[user]; return ok })
		whole := slices.ContainsFunc(c.Users, func(user api.ObjectRef) bool { return users[user] })
		own := c.Namespace+"/"+c.Name == d.subject

		switch {
		case !onPath || presented[c.ObjectRef]:
		case c.Role == api.RoleBackendCAs && c.Kind == "Service":
			if whole || own {
				d.reportCertificate(c, c.Problem(d.Now), Failing)
			}
		default:
			// A backend may not ask for a client certificate, and a listener may not insist on one.
			d.reportCertificate(c, c.Problem(d.Now), Degraded)
		}
	}
}

// reportCertificate takes the impact that the certificate has while it is not valid.
func (d *diagnosis) reportCertificate(c api.UsedCertificate, text string, invalid Impact) {
	switch c.StateAt(d.Now) {
	case api.CertificateExpiring:
		d.state(CertificateExpiring, Degraded, independent, "", text, "renew it")
	case api.CertificateExpired:
		d.state(CertificateExpired, invalid, independent, "", text, "renew it")
	case api.CertificateNotYetValid:
		d.state(CertificateExpired, invalid, independent, "", text, "check the clocks of its issuer and of this machine")
	}
}
