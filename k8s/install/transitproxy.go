package install

import (
	"errors"
	"fmt"

	"causeway/tunnel/transit"
)

// TransitProxy is the HTTP proxy through which the cluster dials its peers.
type TransitProxy struct {
	// Proxy is the URL, and NoProxy has the exclusions in the format of NO_PROXY.
	Proxy   string `json:"proxy,omitempty"`
	NoProxy string `json:"noProxy,omitempty"`
	// These name Secrets in the installation's namespace. ProxySecret has
	// USER:PASSWORD under the key credentials, and ProxyCASecret has ca.crt.
	ProxySecret   string `json:"proxySecret,omitempty"`
	ProxyCASecret string `json:"proxyCASecret,omitempty"`
}

func (p TransitProxy) check() error {
	if p.Proxy == "" && p != (TransitProxy{}) {
		return errors.New(
			"--transit-no-proxy, --transit-proxy-secret and --transit-proxy-ca-secret require --transit-proxy")
	} else if p.Proxy == "" {
		return nil
	}
	if err := (&transit.Proxy{URL: p.Proxy, Exclude: transit.SplitExclusions(p.NoProxy)}).Validate(); err != nil {
		return fmt.Errorf("--transit-proxy: %w", err)
	}
	return nil
}
