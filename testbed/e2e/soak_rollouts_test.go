package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"causeway/internal/wait"
	"causeway/testbed"
)

// deployBrokenVersion replaces the pod of orders in its preferred cluster with one
// that is ready but fails, and then with one that works. The client is on a node.
func (s *soakBed) deployBrokenVersion(node string) error {
	client := s.strangers[slices.Index(soakNodes, node)]
	if err := s.rollOutOrders(true); err != nil {
		return err
	}
	failedOver := s.awaitOrders(client, "east")

	if err := s.rollOutOrders(false); err != nil {
		return err
	}
	return errors.Join(failedOver, s.awaitOrders(client, "west"))
}

func (s *soakBed) rollOutOrders(broken bool) error {
	p, err := s.runPod("west/node1", "orders", testbed.PodSpec{ReadyPort: backendPort})
	if err != nil {
		return err
	}
	if broken {
		err = s.sh("west/pod:"+p.name, fmt.Sprintf("curl -fsS http://127.0.0.1:%d/sick", backendPort))
	}

	old := s.orders["west"]
	s.orders["west"] = p
	return errors.Join(err, s.deletePod(old))
}

// awaitOrders sends requests that the proxy cannot retry, until a cluster serves them all.
func (s *soakBed) awaitOrders(client *matrixPod, cluster string) error {
	const inARow, mayFail = 20, 50
	ctx, cancel := context.WithTimeout(s.Context(), soakTimeout)
	defer cancel()

	dial := s.toService(client, "orders", 80)
	served := 0
	failed := 0
	for served < inARow {
		server, _, err := dial.roundTrip(ctx, "POST", "/")
		if err != nil {
			failed++
		}
		served++
		if err != nil || server != s.orders[cluster].name {
			served = 0
		}

		if failed > mayFail || !wait.Sleep(ctx, 50*time.Millisecond) {
			return fmt.Errorf("orders do not go to %s: %d failed, and the last went to %q: %v", cluster, failed, server, err)
		}
	}
	return nil
}

// replaceWorker scales the group of VMs out, and in again.
func (s *soakBed) replaceWorker(string) error {
	if err := s.launchWorker(); err != nil {
		return err
	}
	s.freeIP = s.hosts.terminate(s.workers[0])
	s.workers = s.workers[1:]
	return nil
}

// launchWorker returns when a new VM serves the clients in all clusters.
func (s *soakBed) launchWorker() error {
	name := s.newName("worker")
	err := s.hosts.machines.Add(s.Context(), name, testbed.MachineOptions{Reuse: s.freeIP})
	if err != nil {
		return err
	}
	s.workers = append(s.workers, name)
	s.freeIP = netip.Addr{}
	if _, err := s.hosts.attempt(name, s.groupToken, cloudInit); err != nil {
		return err
	}

	var checks []func() error
	for _, client := range s.strangers {
		checks = append(checks, func() error {
			// A socket that connects before the Service has a backend never reaches one.
			return s.retry(withSilenceLimit(func(ctx context.Context) error {
				server, _, err := s.toService(client, "site", backendPort).roundTrip(ctx, "GET", "/")
				if err == nil && server != name {
					err = fmt.Errorf("%s does not reach %s", client, name)
				}
				return err
			}))
		})
	}
	return allAtOnce(checks...)
}
