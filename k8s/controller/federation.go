package controller

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"causeway/clustermesh/ca/caholder"
	"causeway/identity/spiffe/federation"
	"causeway/identity/spiffe/svid"
	"causeway/k8s/nodeauth"
	"causeway/kvstore"
)

// Items of the ConfigMaps of federation.
const (
	declarationItem  = "federation.yaml"
	bundlePEMItem    = "bundle.pem"
	bundleSPIFFEItem = "bundle.spiffe"
)

// SPIFFE configures the contents of SVIDs, and the bundle endpoint.
type SPIFFE struct {
	// Granularity is namespace, service-account or pod. Empty means service-account.
	Granularity string
	// DNSDomain, such as cluster.local, adds the names of a pod's Services to its SVID.
	DNSDomain string
	// EndpointPort is the bundle endpoint's port on the node API's IP, or 0 for none.
	EndpointPort uint16
	// EndpointSecret names a TLS Secret, and selects the profile https_web.
	EndpointSecret string
}

// configureSPIFFE adds the identity settings and federation, if SVIDs are issued.
func (c *controller) configureSPIFFE(
	ctx context.Context, tasks *errgroup.Group, kube *nodeauth.NodeAPI, cfg *caholder.NodeAPIConfig,
) {
	if cfg.SVID == nil {
		return
	}
	cfg.SVID.Cluster, cfg.SVID.Granularity = c.Holder.Cluster, svid.Granularity(c.SPIFFE.Granularity)
	if c.SPIFFE.DNSDomain != "" {
		names := kube.PodNames(c.SPIFFE.DNSDomain)
		names.Cluster, cfg.SVID.Names = c.Holder.Cluster, names
		tasks.Go(func() error { names.Run(ctx); return nil })
	}
	maps := federationMaps{kube, c.NodeAPI.Namespace}
	cfg.Federation = &federation.Config{
		Declaration: maps.declaration, Source: "ConfigMap " + maps.namespace + "/" + nodeauth.FederationName, Store: maps,
	}
	if port := c.SPIFFE.EndpointPort; port != 0 {
		cfg.Federation.Listen = netip.AddrPortFrom(c.NodeAPI.Address.Addr(), port)
	}
	if name := c.SPIFFE.EndpointSecret; name != "" {
		cfg.Federation.WebCertificate = func(ctx context.Context) (cert tls.Certificate, err error) {
			secret, err := kube.Secret(ctx, name)
			if err == nil {
				cert, err = tls.X509KeyPair(secret.Data[corev1.TLSCertKey], secret.Data[corev1.TLSPrivateKeyKey])
			}
			if err != nil {
				err = fmt.Errorf("the Secret %s/%s: %w", maps.namespace, name, err)
			}
			return cert, err
		}
	}
}

// federationMaps implements [federation.Store], and reads the declaration.
type federationMaps struct {
	kube      *nodeauth.NodeAPI
	namespace string
}

func (m federationMaps) String() string {
	return "ConfigMap " + m.namespace + "/" + nodeauth.TrustBundleName
}

func (m federationMaps) declaration(ctx context.Context) ([]byte, error) {
	found, err := m.kube.ConfigMap(ctx, nodeauth.FederationName)
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	text, ok := found.Data[declarationItem]
	if err == nil && !ok {
		err = errors.New("it has no item " + declarationItem)
	}
	return []byte(text), err
}

func (m federationMaps) Load(ctx context.Context) ([]byte, string, error) {
	found, err := m.kube.ConfigMap(ctx, nodeauth.TrustBundleName)
	return []byte(found.Data[stateItem]), found.ResourceVersion, err
}

func (m federationMaps) Save(ctx context.Context, s federation.State, version string) error {
	items := map[string]string{stateItem: string(s.Encode())}
	if own, err := svid.DecodeStoredBundle(s.Own); err == nil {
		document, err := own.Document()
		if err != nil {
			return err
		}
		items[bundlePEMItem], items[bundleSPIFFEItem] = string(own.PEM()), string(document)
	}
	err := m.kube.PatchConfigMap(ctx, nodeauth.TrustBundleName, version, items)
	if apierrors.IsConflict(err) {
		return kvstore.ErrConflict
	}
	return err
}
