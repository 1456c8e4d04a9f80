//go:build linux && !client

package daemoncmd

import (
	"errors"
	"log/slog"

	"causeway/identity/spiffe/svid"
	"causeway/identity/spiffe/upstream"
	"causeway/kvstore"
)

// newRenewer returns nil without --workload-ca-issuer. It does no I/O.
func (h *holderFlags) newRenewer(store kvstore.Store, log *slog.Logger) (*upstream.Renewer, error) {
	if h.caIssuer == "" {
		return nil, nil
	}
	if h.trustDomain == "" {
		return nil, errors.New("it requires --trust-domain")
	}
	spec, err := upstream.Parse(h.caIssuer)
	if err != nil {
		return nil, err
	}
	ttl, _ := svid.ParseTTL(h.svidTTL) // checkHolder reports its error.
	profile, err := spec.WorkloadProfile(h.trustDomain, ttl)
	items := upstream.DirItems(spec.Dir)
	return &upstream.Renewer{
		Spec: spec, Profile: profile, Signer: upstream.NewVault(spec, items, ""), Items: items,
		Store: svid.UpstreamEtcdStore{Etcd: store}, Log: log,
	}, errors.Join(err, spec.CheckStandalone())
}
