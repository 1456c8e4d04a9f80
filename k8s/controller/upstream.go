package controller

import (
	"context"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"causeway/identity/spiffe/upstream"
	"causeway/k8s/certmanager"
	"causeway/k8s/nodeauth"
	"causeway/kvstore"
	"causeway/policy/inspection"
)

// newRenewers prepares the renewal of intermediate CAs, which the leader runs.
func (c *controller) newRenewers(kube *nodeauth.NodeAPI) error {
	if w := c.WorkloadIdentity; w.TrustDomain != "" && w.CAIssuer != "" {
		err := c.addRenewer(kube, w.CAIssuer, w.StateSecret, func(s *upstream.Spec) (upstream.Profile, error) {
			return s.WorkloadProfile(w.TrustDomain, w.TTL)
		})
		if err != nil {
			return fmt.Errorf("the workload CA's issuer: %w", err)
		}
	}
	if in := c.TLSInspection; in.Enabled && in.CAIssuer != "" {
		err := c.addRenewer(kube, in.CAIssuer, inspection.RootName, func(s *upstream.Spec) (upstream.Profile, error) {
			return s.InspectionProfile(in.Cluster)
		})
		if err != nil {
			return fmt.Errorf("the inspection CA's issuer: %w", err)
		}
	}
	return nil
}

// addRenewer keeps an intermediate in a Secret. Its CertificateRequests have the
// Secret's name.
func (c *controller) addRenewer(
	kube *nodeauth.NodeAPI, issuer, secret string, profile func(*upstream.Spec) (upstream.Profile, error),
) error {
	spec, err := upstream.Parse(issuer)
	if err != nil {
		return err
	}
	r := &upstream.Renewer{Spec: spec, Items: upstream.DirItems(spec.Dir), Store: upstreamSecret{kube, secret}, Log: c.Log}
	if r.Profile, err = profile(spec); err != nil {
		return err
	}
	if spec.Secret != "" {
		r.Items = func(ctx context.Context) (map[string][]byte, error) {
			items, err := kube.Secret(ctx, spec.Secret)
			return items.Data, err
		}
	}
	if spec.Scheme == upstream.Vault {
		r.Signer = upstream.NewVault(spec, r.Items, upstream.VaultTokenFile)
	} else if r.Signer, err = certmanager.New(c.rest, c.NodeAPI.Namespace, secret, spec); err != nil {
		return err
	}
	c.renewers = append(c.renewers, r)
	return nil
}

// upstreamSecret is an item of a CA's Secret as an [upstream.Store].
type upstreamSecret struct {
	kube *nodeauth.NodeAPI
	name string
}

func (s upstreamSecret) Load(ctx context.Context) (upstream.Stored, error) {
	secret, err := s.kube.Secret(ctx, s.name)
	return upstream.Stored{
		Data: secret.Data[upstream.StoreItem], Version: secret.ResourceVersion,
		Request: secret.Annotations[rotateAnnotation],
	}, err
}

func (s upstreamSecret) Save(ctx context.Context, data []byte, version string) error {
	err := s.kube.PatchSecret(ctx, s.name, version, upstream.StoreItem, data)
	if apierrors.IsConflict(err) {
		return kvstore.ErrConflict
	}
	return err
}
