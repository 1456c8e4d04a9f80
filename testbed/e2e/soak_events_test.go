package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed"
)

type soakEvent struct {
	kind, at string
	run      func(at string) error
}

// events returns one round, which has every kind.
func (s *soakBed) events() (round []soakEvent) {
	add := func(kind string, run func(string) error, places ...string) {
		for _, at := range places {
			round = append(round, soakEvent{kind, at, run})
		}
	}
	add("replace a backend", s.replaceBackend, soakNodes...)
	add("run short-lived pods", s.runJobs, s.pick(soakNodes, 3)...)
	add("add and delete a Service", s.cycleService, s.pick(soakClusters, 1)...)
	add("deploy a broken version", s.deployBrokenVersion, s.pick(soakNodes, 1)...)
	add("replace an autoscaled VM", s.replaceWorker, "vms")
	add("change the policies", s.changePolicies, s.pick(soakClusters, 2)...)
	add("change the scope", s.changeScope, "east")
	add("rotate the WireGuard key", s.rotateWireGuardKey, s.pick(soakRestarts["wireguard"], 2)...)
	add("rotate the gossip key", s.rotateGossipKey, s.pick(soakNodes, 1)...)
	add("rotate the certificates", s.rotateCertificates, s.pick(soakHosts, 2)...)
	add("renew the Gateway's certificate", s.renewSiteCertificate, "east")
	add("kill the agent", s.restartAgent, s.pick(soakRestarts["agent"], 2)...)
	add("kill etcd", s.restartEtcd, s.pick(soakRestarts["kvstore"], 1)...)
	add("cut the power", s.cutPower, soakFragile...)
	return round
}

func (s *soakBed) pick(from []string, n int) (picked []string) {
	for _, i := range s.random.Perm(len(from))[:n] {
		picked = append(picked, from[i])
	}
	return picked
}

// replaceBackend starts a pod of web. Its predecessor terminates until the next
// replacement, as under a preStop hook.
func (s *soakBed) replaceBackend(node string) error {
	if pods := s.web[node]; len(pods) > 1 {
		if err := s.deletePod(pods[0]); err != nil {
			return err
		}
		s.web[node] = pods[1:]
	}
	p, err := s.runPod(node, "web", testbed.PodSpec{ReadyPort: backendPort})
	if err != nil {
		return err
	}
	s.web[node] = append(s.web[node], p)
	old := s.web[node][0]
	if old == p {
		return nil
	}
	agent := s.bed.Client(old.cluster, old.node)
	defer agent.Close()
	return agent.PatchEndpoint(s.Context(), "default", old.name, api.EndpointPatch{State: identity.EndpointTerminating})
}

func (s *soakBed) deletePod(p *matrixPod) error {
	warning, err := s.bed.DeletePod(s.Context(), p.cluster, p.name, testbed.DefaultGrace)
	if warning != "" {
		s.journal.event("deleted " + p.String() + ": " + warning)
	}
	return err
}

// runJobs runs a client and then a stranger, which in west inherits its IP. Their
// first requests count.
func (s *soakBed) runJobs(node string) error {
	job := func(app string, probes func(*matrixPod) []soakProbe) error {
		p, err := s.runPod(node, app, testbed.PodSpec{})
		if err != nil {
			return err
		}
		var sending sync.WaitGroup
		for _, probe := range probes(p) {
			sending.Go(func() { s.sendProbe(probe) })
		}
		sending.Wait()
		return s.deletePod(p)
	}
	return errors.Join(job("client", s.clientProbes), job("stranger", s.strangerProbes))
}

func (s *soakBed) cycleService(cluster string) error {
	name := s.newName("preview")
	agent := s.bed.Client(cluster, "node1")
	defer agent.Close()
	results, err := agent.ApplyServices(s.Context(), []byte(s.serviceManifest(name, "app: web", withL7)))
	if err != nil {
		return err
	}
	client := s.clients[slices.Index(soakNodes, cluster+"/node1")]
	request := s.toAddress(client, addr(results[0].ClusterIPs[0]), 80).request("GET", "web")
	// A socket that connects before the Service is programmed never reaches it.
	err = s.retry(withSilenceLimit(request))
	return errors.Join(err, agent.DeleteService(s.Context(), "default", name))
}

func (s *soakBed) changePolicies(cluster string) error {
	_, err := s.hosts.attempt(cluster+"/node1", soakPolicies(s.newName("unused")), applyAndEnforce)
	return err
}

// changeScope repeats the command, which gives nodes only 10 s to confirm.
func (s *soakBed) changeScope(cluster string) error {
	command := "clustermesh peers set-scope north --import default --export default," + s.newName("unused")
	return s.retry(func(context.Context) error { return s.sh(cluster+"/node1", command) })
}

// query runs a command on a node or the VM, and decodes its JSON output.
func (s *soakBed) query(place, command string, result any) error {
	out, err := s.hosts.attempt(place, "", "clustermesh "+command+" -o json")
	if err != nil {
		return err
	}
	return json.NewDecoder(strings.NewReader(out)).Decode(result)
}

// rotateWireGuardKey only starts the rotation, so that it overlaps the next events.
func (s *soakBed) rotateWireGuardKey(place string) error {
	return errors.Join(s.awaitRotation(place), s.sh(place, "clustermesh encryption rotate"))
}

func (s *soakBed) awaitRotation(place string) error {
	return s.retry(func(context.Context) error {
		var status api.Encryption
		if err := s.query(place, "encryption status", &status); err != nil || status.Rotation == nil {
			return err
		}
		return fmt.Errorf("the rotation has not finished: %+v", *status.Rotation)
	})
}

func (s *soakBed) rotateGossipKey(node string) error {
	var ring api.Keyring
	if err := errors.Join(s.healthy(), s.query(node, "keyring add", &ring)); err != nil {
		return err
	}
	newest := len(ring.Keys) - 1
	script := "clustermesh keyring use " + ring.Keys[newest].Fingerprint
	for _, old := range ring.Keys[:newest] {
		script += "; clustermesh keyring remove " + old.Fingerprint
	}
	return s.sh(node, script)
}

func (s *soakBed) rotateCertificates(place string) error {
	var before, after []api.Cert
	if err := errors.Join(s.query(place, "certs show", &before), s.query(place, "certs rotate", &after)); err != nil {
		return err
	}
	if slices.EqualFunc(before, after, func(a, b api.Cert) bool { return a.Fingerprint == b.Fingerprint }) {
		return fmt.Errorf("no certificate has changed: %+v", after)
	}
	return nil
}

// renewSiteCertificate returns when all gateways present a new certificate.
func (s *soakBed) renewSiteCertificate(cluster string) error {
	pair, err := s.siteCA.Issue(pki.Request{User: "site", Server: true, Hosts: []string{soakSite}}, time.Now())
	if err != nil {
		return err
	}
	secret := signedPair{ca: string(s.siteCA.CertPEM()), cert: string(pair.Cert), key: string(pair.Key)}.secret("site")
	if err := s.platform.apply(s.Context(), cluster, []string{secret}); err != nil {
		return err
	}
	leaf, _ := pem.Decode(pair.Cert)
	return s.retry(func(ctx context.Context) error {
		for _, node := range soakGateways {
			conn, err := s.toGateway(node, "http/1.1")(ctx)
			if err != nil {
				return err
			}
			conn.Close()
			if !bytes.Equal(conn.(*tls.Conn).ConnectionState().PeerCertificates[0].Raw, leaf.Bytes) {
				return fmt.Errorf("%s presents an old certificate", node)
			}
		}
		return nil
	})
}

func (s *soakBed) restartAgent(place string) error {
	cluster, node := splitPlace(place)
	return s.outage(testbed.Victim{Kind: "agent", Cluster: cluster, Node: node}, func() error { return nil })
}

// restartEtcd replaces a backend meanwhile, which only gossip can announce.
func (s *soakBed) restartEtcd(place string) error {
	cluster, _ := splitPlace(place)
	node := cluster + "/" + s.pick([]string{"node1", "node2"}, 1)[0]
	err := s.outage(testbed.Victim{Kind: "kvstore", Cluster: cluster}, func() error { return s.replaceBackend(node) })
	return errors.Join(err, s.healthy()) // The next event may write to it.
}

// outage kills a process for up to 20 s, twice the time after which a dead node's
// connections are reset.
func (s *soakBed) outage(v testbed.Victim, meanwhile func() error) error {
	err := errors.Join(s.bed.Kill(s.Context(), v), meanwhile())
	wait.Sleep(s.Context(), time.Duration(s.random.Int64N(int64(20*time.Second))))
	s.journal.event("start " + v.String())
	return errors.Join(err, s.bed.Start(s.Context(), v))
}
