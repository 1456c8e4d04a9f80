package agent

import (
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"strings"

	"causeway/tunnel/transit"
)

func (t *TransitConfig) checkProxy() error {
	if t.Proxy != "" {
		return (&transit.Proxy{URL: t.Proxy, Exclude: transit.SplitExclusions(t.NoProxy)}).Validate()
	}
	if t.NoProxy+t.ProxyCredentialsFile+t.ProxyCAFile != "" {
		return errors.New("noProxy, proxyCredentialsFile and proxyCAFile require proxy")
	}
	return nil
}

// LoadProxy returns the HTTP proxy, or nil. It reads the files on each call, so
// they can be replaced without a restart. One that is unusable fails only the
// connections through the proxy.
func (t *TransitConfig) LoadProxy() *transit.Proxy {
	if t.Proxy == "" {
		return nil
	}
	proxy := &transit.Proxy{URL: t.Proxy, Exclude: transit.SplitExclusions(t.NoProxy)}
	if err := t.readProxyFiles(proxy); err != nil {
		proxy.Error = err.Error()
	}
	return proxy
}

func (t *TransitConfig) readProxyFiles(proxy *transit.Proxy) error {
	if file := t.ProxyCredentialsFile; file != "" {
		data, err := os.ReadFile(file)
		if err != nil {
			return fmt.Errorf("read transit.proxyCredentialsFile: %w", err)
		}
		line := strings.TrimRight(string(data), "\r\n")
		if !strings.Contains(line, ":") || strings.ContainsAny(line, "\r\n") {
			return fmt.Errorf("transit.proxyCredentialsFile %s must have one line, USER:PASSWORD", file)
		}
		proxy.Credentials = line
	}
	if file := t.ProxyCAFile; file != "" {
		data, err := os.ReadFile(file)
		if err != nil {
			return fmt.Errorf("read transit.proxyCAFile: %w", err)
		}
		if !x509.NewCertPool().AppendCertsFromPEM(data) {
			return fmt.Errorf("transit.proxyCAFile %s has no PEM certificate", file)
		}
		proxy.CA = string(data)
	}
	return nil
}
