package agent

import (
	"errors"
	"fmt"

	"causeway/identity/spiffe/federation"
	"causeway/identity/spiffe/svid"
)

func (w WorkloadIdentityConfig) federationFiles() federation.Files {
	return federation.Files{
		Declaration: w.FederationFile, Listen: w.BundleEndpoint, Cert: w.BundleEndpointCert, Key: w.BundleEndpointKey,
	}
}

// startFederation runs a federator beside this agent's issuer.
func (p *workloadIdentityPart) startFederation(issuer *svid.Issuer, r *runner) error {
	cfg, err := p.cfg.WorkloadIdentity.federationFiles().Config(p.store)
	if err == nil {
		r.Go(federation.New(cfg, issuer).Run)
	}
	return err
}

// checkFederation checks the settings of an agent that signs SVIDs itself.
func (c *Config) checkFederation() error {
	w := c.WorkloadIdentity
	switch {
	case w.TrustDomain == "" && w.Granularity == "" && w.federationFiles() == federation.Files{}:
		return nil
	case c.Kubernetes.Enabled() || (c.NodeCredentials.Enabled && !c.credentialFiles().Exist()):
		return errors.New("workloadIdentity: the trust domain, granularity and federation have no effect on " +
			"an agent that does not sign SVIDs: set them on the controller or clustermesh kvstore instead")
	}
	if err := svid.CheckTrustDomain(w.TrustDomain); w.TrustDomain != "" && err != nil {
		return fmt.Errorf("workloadIdentity.trustDomain: %w", err)
	}
	if owner, reserved := svid.DefaultOwner(w.TrustDomain, c.Gossip.Mesh); reserved && owner != c.Cluster.Name {
		return fmt.Errorf("workloadIdentity.trustDomain %s is reserved for cluster %s", w.TrustDomain, owner)
	}
	if err := svid.Granularity(w.Granularity).Check(); err != nil {
		return fmt.Errorf("workloadIdentity.granularity: %w", err)
	}
	if _, err := w.federationFiles().Config(nil); err != nil {
		return fmt.Errorf("workloadIdentity: %w", err)
	}
	return nil
}
