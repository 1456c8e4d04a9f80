package controller

import (
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"causeway/identity/spiffe/svid"
	"causeway/identity/spiffe/upstream"
	"causeway/internal/wait"
	"causeway/k8s/nodeauth"
	"causeway/kvstore"
)

const (
	// stateItem is the item of the workload CA's Secret that holds its state.
	stateItem = "state.json"
	// rotateAnnotation on that Secret starts a rotation when its value changes.
	rotateAnnotation = "causeway.io/rotate"
)

// WorkloadIdentity configures the issuance of SVIDs. It requires the node API.
type WorkloadIdentity struct {
	// TrustDomain is CLUSTER.MESH unless Holder.Cluster is set. Empty disables issuance.
	TrustDomain string
	TTL         time.Duration
	// StateSecret names the existing Secret in which the CA is kept. CASecret, if
	// set, names one that supplies the CA.
	StateSecret, CASecret string
	// CAIssuer, instead of CASecret, is the URL of the CA that signs an intermediate.
	CAIssuer string
	// JWT configures JWT-SVIDs. The controller sets its Store.
	JWT svid.JWTConfig
}

// svidConfig returns the SVID issuer's configuration, or nil if it is disabled.
func (c *controller) svidConfig(kube *nodeauth.NodeAPI) *svid.Config {
	w := c.WorkloadIdentity
	if w.TrustDomain == "" {
		return nil
	}
	cfg := svid.Config{
		TrustDomain: w.TrustDomain, TTL: w.TTL, Etcd: c.store, Log: c.Log,
		Store: caSecret{kube, c.NodeAPI.Namespace, w.StateSecret},
	}
	cfg.JWT = w.JWT
	cfg.JWT.Store = jwtSecret{caSecret{kube, c.NodeAPI.Namespace, w.StateSecret}}
	if w.CASecret != "" {
		cfg.External = caSecret{kube, c.NodeAPI.Namespace, w.CASecret}
	}
	if w.CAIssuer != "" {
		cfg.Upstream = upstreamSecret{kube, w.StateSecret}
	}
	return &cfg
}

// withdrawBundle keeps the cluster's bundle withdrawn while it issues no SVIDs. It repeats that,
// because a replica with the previous settings may publish it again during a rollout.
func (c *controller) withdrawBundle(ctx context.Context) {
	if c.WorkloadIdentity.TrustDomain != "" || c.Holder.Cluster == "" {
		return
	}

	for ; ctx.Err() == nil; wait.Sleep(ctx, time.Minute) {
		if err := svid.Withdraw(ctx, c.store, c.Holder.Cluster); err != nil && ctx.Err() == nil {
			c.Log.Warn("failed to withdraw the trust bundle of the disabled workload CA; will retry", "error", err)
		}
	}
}

// caSecret is a Secret as an [svid.Store] or an [svid.External].
type caSecret struct {
	kube            *nodeauth.NodeAPI
	namespace, name string
}

func (s caSecret) String() string { return "Secret " + s.namespace + "/" + s.name }

func (s caSecret) get(ctx context.Context) (*corev1.Secret, error) {
	secret, err := s.kube.Secret(ctx, s.name)
	if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
		err = fmt.Errorf("it %w: %w", svid.ErrUnusable, err)
	}
	return secret, err
}

func (s caSecret) Load(ctx context.Context) (svid.Stored, error) {
	secret, err := s.get(ctx)
	return svid.Stored{
		Data: secret.Data[stateItem], Version: secret.ResourceVersion, Request: secret.Annotations[rotateAnnotation],
	}, err
}

func (s caSecret) Save(ctx context.Context, data []byte, version string) error {
	err := s.kube.PatchSecret(ctx, s.name, version, stateItem, data)
	if apierrors.IsConflict(err) {
		return kvstore.ErrConflict
	}
	return err
}

func (s caSecret) KeyPair(ctx context.Context) (svid.KeyPair, error) {
	secret, err := s.get(ctx)
	chain, key, roots := upstream.SecretCA(secret.Data)
	return svid.KeyPair{Chain: chain, Key: key, Roots: roots}, err
}
