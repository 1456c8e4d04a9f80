package controller

import (
	"bytes"
	"context"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"causeway/identity/pki"
	"causeway/internal/wait"
	"causeway/k8s/nodeauth"
)

// ClientSecrets names existing Secrets in Holder.Namespace, in which every replica
// keeps a valid client certificate. An empty name disables one. They require
// Etcd.CAKeyFile.
type ClientSecrets struct {
	// UI is for the shared UI, and Hubble for a client of Hubble's API.
	UI, Hubble string
}

const (
	caItem = "ca.crt"
	// secretCheck is how soon an emptied Secret is filled again.
	secretCheck = 30 * time.Second
	secretRetry = 2 * time.Second
)

func (c *controller) startClientSecrets(ctx context.Context, tasks *errgroup.Group) error {
	if c.ClientSecrets == (ClientSecrets{}) {
		return nil
	}
	if c.Etcd.CAKeyFile == "" {
		return errors.New("client certificates for the UI and Hubble require the CA key")
	}
	kube, err := nodeauth.NewNodeAPI(c.rest, c.Holder.Namespace)
	if err != nil {
		return err
	}
	for user, name := range map[string]string{pki.UserUI: c.ClientSecrets.UI, pki.UserHubble: c.ClientSecrets.Hubble} {
		if name != "" {
			tasks.Go(func() error { c.keepClientSecret(ctx, kube, name, user); return nil })
		}
	}
	return nil
}

func (c *controller) keepClientSecret(ctx context.Context, kube *nodeauth.NodeAPI, name, user string) {
	for failing := false; ctx.Err() == nil; {
		err := c.renewClientSecret(ctx, kube, name, user)
		if err != nil && !failing && ctx.Err() == nil {
			c.Log.Warn("cannot keep a client certificate in its Secret; will retry", "secret", name, "error", err)
		}
		failing = err != nil
		if failing {
			wait.Sleep(ctx, secretRetry)
		} else {
			wait.Sleep(ctx, secretCheck)
		}
	}
}

func (c *controller) renewClientSecret(ctx context.Context, kube *nodeauth.NodeAPI, name, user string) error {
	ctx, cancel := context.WithTimeout(ctx, secretCheck)
	defer cancel()
	ca, err := c.Etcd.authority() // It may have been replaced.
	if err != nil {
		return err
	}
	secret, err := kube.Secret(ctx, name)
	if err != nil {
		return err
	}
	items, err := renewedItems(secret.Data, ca, user, time.Now())
	if items == nil {
		return err
	}
	err = kube.PatchSecretItems(ctx, name, secret.ResourceVersion, items)
	if apierrors.IsConflict(err) {
		return nil // Another replica was faster.
	}
	return err
}

// renewedItems returns a Secret's new items, or nil if its certificate is good.
func renewedItems(has map[string][]byte, ca *pki.Authority, user string, now time.Time) (map[string][]byte, error) {
	cert, err := pki.Pair{Cert: has[corev1.TLSCertKey], Key: has[corev1.TLSPrivateKeyKey]}.TLS()
	if err == nil && bytes.Equal(has[caItem], ca.CertPEM()) && cert.Leaf.CheckSignatureFrom(ca.Cert) == nil &&
		cert.Leaf.Subject.CommonName == user && !pki.Due(cert.Leaf, now) {
		return nil, nil
	}
	pair, err := ca.Issue(pki.Request{User: user}, now)
	if err != nil {
		return nil, err
	}
	return map[string][]byte{corev1.TLSCertKey: pair.Cert, corev1.TLSPrivateKeyKey: pair.Key, caItem: ca.CertPEM()}, nil
}
