package federation

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/spiffebundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"

	"causeway/identity/spiffe/svid"
)

const (
	fetchTimeout = 10 * time.Second
	maxRedirects = 3
	// An endpoint's refresh hint is followed within these bounds.
	minRefresh, defaultRefresh, maxRefresh = 5 * time.Second, 5 * time.Minute, time.Hour
	// maxRetry is the longest pause after a failed poll.
	maxRetry = 30 * time.Second
)

// metadataRanges are the clouds' metadata services that are not link-local.
var metadataRanges = []netip.Prefix{
	netip.MustParsePrefix("fd00:ec2::/32"),      // AWS
	netip.MustParsePrefix("fd20:ce::254/128"),   // Google Cloud
	netip.MustParsePrefix("168.63.129.16/32"),   // Azure
	netip.MustParsePrefix("100.100.100.200/32"), // Alibaba Cloud
	netip.MustParsePrefix("192.0.0.192/32"),     // Oracle Cloud
}

var nat64 = netip.MustParsePrefix("64:ff9b::/96")

// checkAddress rejects addresses at which a foreign DNS name or redirect would
// reach this machine's own services. local holds the machine's addresses.
func checkAddress(ip netip.Addr, local []netip.Addr) error {
	ip = ip.WithZone("").Unmap()
	if nat64.Contains(ip) {
		ip = netip.AddrFrom4([4]byte(ip.AsSlice()[12:]))
	}
	if !ip.IsGlobalUnicast() || slices.Contains(local, ip) ||
		slices.ContainsFunc(metadataRanges, func(p netip.Prefix) bool { return p.Contains(ip) }) {
		return fmt.Errorf("%s is a node-local or metadata address", ip)
	}
	return nil
}

func localAddresses() (all []netip.Addr, err error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	for _, device := range interfaces {
		if device.Name == "kube-ipvs0" { // It has every Service's IP.
			continue
		}
		addresses, err := device.Addrs()
		if err != nil {
			return nil, err
		}
		for _, address := range addresses {
			if prefix, err := netip.ParsePrefix(address.String()); err == nil {
				all = append(all, prefix.Addr())
			}
		}
	}
	return all, nil
}

// guardedDial checks each address after DNS resolution.
func guardedDial(ctx context.Context, network, address string) (net.Conn, error) {
	local, err := localAddresses()
	if err != nil {
		return nil, fmt.Errorf("list this machine's addresses: %w", err)
	}
	dialer := net.Dialer{Control: func(_, resolved string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(resolved)
		if err != nil {
			return err
		}
		return checkAddress(to.Addr(), local)
	}}
	return dialer.DialContext(ctx, network, address)
}

// webRoots returns nil for the system's roots.
func (d Domain) webRoots() (*x509.CertPool, error) {
	if d.WebCAs == "" {
		return nil, nil
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(d.WebCAs)) {
		return nil, errors.New("webCAs has no PEM certificate")
	}
	return pool, nil
}

// tlsConfig authenticates the endpoint. With https_spiffe that takes the latest
// bundle, so that the endpoint can follow its CA's rotations.
func (d Domain) tlsConfig(latest []byte) (*tls.Config, error) {
	if d.Profile == ProfileWeb {
		roots, err := d.webRoots()
		return &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, err
	}
	bundle, err := svid.DecodeBundle(d.Name, latest)
	if err != nil {
		return nil, fmt.Errorf("the stored bundle: %w", err)
	}
	source, err := bundle.SPIFFE()
	if err != nil {
		return nil, err
	}
	id, err := spiffeid.FromString(d.EndpointID)
	return tlsconfig.TLSClientConfig(source, tlsconfig.AuthorizeID(id)), err
}

// fetch returns an endpoint's bundle, and when to poll again. go-spiffe's
// FetchBundle is not used, because it limits neither the size of the response
// nor the addresses and schemes that it is redirected to.
func (f *Federator) fetch(ctx context.Context, d Domain, latest []byte) (svid.Bundle, time.Duration, error) {
	config, err := d.tlsConfig(latest)
	if err != nil {
		return svid.Bundle{}, 0, err
	}
	body, err := get(ctx, d.URL, &http.Transport{
		DialContext: f.dial, TLSClientConfig: config, DisableKeepAlives: true, MaxResponseHeaderBytes: 32 << 10,
	})
	if err != nil {
		return svid.Bundle{}, 0, err
	}
	parsed, err := spiffebundle.Parse(spiffeid.RequireTrustDomainFromString(d.Name), body)
	if err != nil {
		return svid.Bundle{}, 0, err
	}
	bundle, err := svid.FromSPIFFE(parsed)
	if err != nil {
		return svid.Bundle{}, 0, fmt.Errorf("the bundle is rejected: %w", err)
	}
	hint, _ := parsed.RefreshHint()
	return bundle, refreshInterval(hint), nil
}

func refreshInterval(hint time.Duration) time.Duration {
	if hint <= 0 {
		return defaultRefresh
	}
	return min(max(hint, minRefresh), maxRefresh)
}

func get(ctx context.Context, url string, transport http.RoundTripper) ([]byte, error) {
	client := http.Client{
		Transport: transport, Timeout: fetchTimeout,
		CheckRedirect: func(r *http.Request, via []*http.Request) error {
			if len(via) > maxRedirects {
				return fmt.Errorf("more than %d redirects", maxRedirects)
			}
			return checkURL(r.URL.String())
		},
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the endpoint responded with status %d", response.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, svid.MaxDocumentBytes+1))
	if len(body) > svid.MaxDocumentBytes {
		return nil, fmt.Errorf("the response has more than %d bytes", svid.MaxDocumentBytes)
	}
	return body, err
}
