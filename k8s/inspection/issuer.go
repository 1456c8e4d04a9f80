package inspection

import (
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"causeway/identity/spiffe/upstream"
	"causeway/policy/inspection"
)

// secretRoot returns the inspection CA that a user's Secret supplies.
func (in *Inspection) secretRoot() (*inspection.Root, error) {
	var secret corev1.Secret
	name := "Secret " + in.cfg.Namespace + "/" + in.cfg.CASecret
	if err := in.get(secretPath(in.cfg.Namespace, in.cfg.CASecret), &secret); apierrors.IsNotFound(err) {
		return nil, inspection.Rejection(name + " does not exist")
	} else if err != nil {
		return nil, err
	}
	chain, key, roots := upstream.SecretCA(secret.Data)
	return inspection.ParseExternal("the CA in "+name, chain, key, roots)
}

// upstreamRoot returns the inspection CA from the items of the root's Secret,
// when an upstream signs it. A generated root counts as the predecessor of the
// first intermediate.
func upstreamRoot(items map[string][]byte, now time.Time) (*inspection.Root, error) {
	record := upstream.Decode(items[upstream.StoreItem])
	parse := func(ca *upstream.Intermediate) (*inspection.Root, error) {
		return inspection.ParseExternal("the intermediate CA", ca.Chain, ca.Key, ca.Roots)
	}
	var previous *inspection.Root // Without a valid one, there is no handover.
	if record.Previous == nil {
		previous, _ = inspection.ParseRoot(items[corev1.TLSCertKey], items[corev1.TLSPrivateKeyKey])
	} else if record.Previous.Usable(now) {
		previous, _ = parse(record.Previous)
	}
	switch {
	case record.Current == nil && previous != nil:
		return previous.WithWarning(record.Warning(now)), nil
	case !record.Current.Usable(now):
		return nil, inspection.Rejection(record.Warning(now))
	}
	root, err := parse(record.Current)
	if err != nil {
		return nil, err
	}
	return root.Succeed(previous, record.Current.Obtained, now).WithWarning(record.Warning(now)), nil
}
