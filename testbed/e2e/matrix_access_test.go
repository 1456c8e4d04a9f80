package e2e

import (
	"bufio"
	"crypto/sha1"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"time"

	"causeway/observe/api"
	"causeway/testbed"
)

func (m *matrixBed) checkAccessControl() {
	m.start(m.server("west", "node2", "pay", "pay"), m.server("west", "node2", "ledger", "ledger"))
	m.checkPeersAccessControl()
	m.part("pods", (*matrixBed).checkGuardedPods)
	if m.mode.Kubernetes {
		k := m.kubernetes()
		m.checkLocalAccessControl()
		m.part("export", func(m *matrixBed) { m.checkExportsAccessControl(k) })
		m.part("reports", func(m *matrixBed) { m.checkAccessReports(k) })
	}
}

// passwordFor returns a Secret and a policy that admit ann to a Service.
func passwordFor(service string) []string {
	sum := sha1.Sum([]byte("secret"))
	encode := base64.StdEncoding.EncodeToString
	return []string{
		fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: users}, data: {auth: %s}}",
			encode([]byte("ann:{SHA}"+encode(sum[:])))),
		fmt.Sprintf(`{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: %s},
  spec: {targetRefs: [{kind: Service, name: %[1]s}], basicAuth: {secretRef: {name: users}}}}`, service),
	}
}

// noResponse stands for the status of a request whose connection fails.
const noResponse = 0

// request returns the status of a request with ann's password, if any, and the pod that has served it.
func (m *matrixBed) request(from *matrixPod, to netip.AddrPort, password string) (status int, pod string, err error) {
	request, _ := http.NewRequest("GET", "http://pay.test/", nil)
	if password != "" {
		request.SetBasicAuth("ann", password)
	}

	err = m.connected(from, to, func(conn net.Conn) error {
		conn.SetDeadline(time.Now().Add(matrixTimeout))
		if err := request.Write(conn); err != nil {
			return err
		}
		response, err := http.ReadResponse(bufio.NewReader(conn), request)
		if err == nil {
			status, pod = response.StatusCode, response.Header.Get(testbed.ServedByHeader)
		}
		return err
	})
	return status, pod, err
}

// awaitStatus waits until a request with ann's password, if any, gets a status.
func (m *matrixBed) awaitStatus(from *matrixPod, to netip.AddrPort, password string, want int) {
	m.Helper()
	m.await(fmt.Sprintf("status %d from %s", want, to), func() error {
		got, _, err := m.request(from, to, password)
		if got != want {
			return errors.Join(fmt.Errorf("got %d", got), err)
		}
		return nil
	})
}

// awaitPrinted waits for a text from a command, which may fail.
func (m *matrixBed) awaitPrinted(cluster, text string, args ...string) {
	m.Helper()
	m.await(strings.Join(args, " "), func() error {
		if out := fmt.Sprintln(m.cli(cluster, args...)); !strings.Contains(out, text) {
			return fmt.Errorf("want %q in:\n%s", text, out)
		}
		return nil
	})
}

// westsClusterIP returns the address, or its alias, as east's clients use it.
func (m *matrixBed) westsClusterIP(service string) (at netip.AddrPort) {
	m.await("west's cluster IP", func() error {
		out, err := m.cli("east", "service", "list", "-o", "json")
		var all []api.Service
		err = errors.Join(err, json.Unmarshal([]byte(out), &all))
		for _, s := range all {
			for _, f := range s.Frontends {
				if s.Name.Name == service && f.Cluster == "west" {
					at = netip.AddrPortFrom(f.Address, f.Port)
					return nil
				}
			}
		}
		return errors.Join(err, errors.New("it has no frontend"))
	})
	return at
}

// The Service has its only pod and its password in west. The clients are in east.
func (m *matrixBed) checkPeersAccessControl() {
	const selector = "app: pay"
	clusterIP := m.service("pay", selector, "")
	direct := map[netip.AddrPort]*matrixPod{clusterIP: m.client}
	if m.mode.Kubernetes {
		direct[m.nodePort("pay", selector, "", 30083)[0]] = nil
	}
	direct[m.westsClusterIP("pay")] = m.client
	gateway := m.gatewayTo(8402, "pay")
	expect := func(password string, directly, atGateway int) {
		m.Helper()
		for to, from := range direct {
			m.awaitStatus(from, to, password, directly)
		}
		m.awaitStatus(nil, gateway, password, atGateway)
	}
	expect("", http.StatusOK, http.StatusOK)
	held, err := m.dial(m.client, "tcp", clusterIP)
	m.must(err)
	defer held.Close()
	_, err = servedOn(held, "/")
	m.must(err)

	m.apply("west", passwordFor("pay")...)
	expect("", noResponse, http.StatusServiceUnavailable)
	held.SetDeadline(time.Now().Add(matrixWait))
	if _, err := held.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		m.Errorf("a connection from before the access control was not reset: %v", err)
	}
	const reason = "west requires basicAuth"
	m.awaitPrinted("east", reason, "status", "--verbose")
	m.awaitPrinted("east", reason, "troubleshoot", "service/default/pay")
	m.awaitPrinted("east", reason, "gateway", "explain", "http://pay.test:8402/")
	m.awaitPrinted("east", "withheld by west (basicAuth)", "service", "list")
	m.awaitPrinted("west", "restricted", "service", "list")

	m.apply("east", passwordFor("pay")...)
	expect("secret", http.StatusOK, http.StatusOK)
	expect("", http.StatusUnauthorized, http.StatusUnauthorized)
	for _, cluster := range []string{"east", "west"} {
		m.await("the status of "+cluster, m.prints(cluster, "", "status"))
	}
}

// East has only the ServiceImport, and takes the same policy as west.
func (m *matrixBed) checkExportsAccessControl(k kubePlatform) {
	m.apply("west", strings.Replace(m.serviceManifest("ledger", "app: ledger", ""), `service.cilium.io/global: "true",`, "", 1),
		"{apiVersion: multicluster.x-k8s.io/v1alpha1, kind: ServiceExport, metadata: {name: ledger}}")
	var imported netip.AddrPort
	m.await("the ServiceImport", func() (err error) {
		ip := k.kubectl("--context", "east", "get", "serviceimport", "ledger", "--ignore-not-found", "-o", "jsonpath={.spec.ips[0]}")
		imported, err = netip.ParseAddrPort(strings.TrimSpace(ip) + ":80")
		return err
	})
	m.awaitStatus(m.client, imported, "", http.StatusOK)
	m.apply("west", passwordFor("ledger")...)
	m.awaitStatus(m.client, imported, "", noResponse)
	m.await("no mirrored endpoints", func() error {
		out := k.kubectl("--context", "east", "get", "endpointslices", "-o", "name", "-l", "multicluster.kubernetes.io/service-name=ledger")
		if strings.TrimSpace(out) != "" {
			return errors.New(out)
		}
		return nil
	})
	m.apply("east", passwordFor("ledger")...)
	m.awaitStatus(m.client, imported, "secret", http.StatusOK)
	m.awaitStatus(m.client, imported, "", http.StatusUnauthorized)
}

func (m *matrixBed) checkAccessReports(k kubePlatform) {
	for _, annotation := range []string{"causeway.io/sidecar=true", "causeway.io/sidecar-"} {
		k.kubectl("--context", "east", "annotate", "pod", m.stranger.name, annotation)
		m.await("Enforced after "+annotation, func() error {
			out := k.kubectl("--context", "east", "get", "routepolicy", "pay", "-o", "jsonpath={.status.conditions}")
			if strings.Contains(out, "pods with a sidecar") != strings.HasSuffix(annotation, "true") {
				return errors.New(out)
			}
			return nil
		})
	}
}
