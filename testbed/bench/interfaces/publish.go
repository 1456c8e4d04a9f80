package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed/bench/internal/clibed"
	"causeway/testbed/internal/benchgate"
)

const (
	publisher = "east/node1"
	victim    = "east/node2"
	observer  = "west/node1"
	// publishTimeout is many times what any size should take.
	publishTimeout = 3 * time.Minute
)

// A publication is the start of one pod that many Services select.
type publication struct {
	*clibed.Bed
	services int

	took, etcdCPU, slowestStatus, failover time.Duration
}

func measurePublishing(ctx context.Context, program string, sizes []int) error {
	fmt.Println("| Services | Published after | etcd's CPU time | Slowest `status` | Failover |\n|---|---|---|---|---|")
	bySize := map[int]*publication{}
	for _, services := range sizes {
		p := &publication{services: services}
		err := clibed.Run(ctx, program, "publish", []string{"--clusters=east,west", "--nodes=3"}, func(bed *clibed.Bed) error {
			p.Bed = bed
			return p.run(ctx)
		})
		if err != nil {
			return fmt.Errorf("%d Services: %w", services, err)
		}

		bySize[services] = p
		fmt.Printf("| %d | %.2f s | %.3f s | %.2f s | %.2f s |\n",
			services, p.took.Seconds(), p.etcdCPU.Seconds(), p.slowestStatus.Seconds(), p.failover.Seconds())
	}

	if len(sizes) == 1 {
		return nil
	}

	growth := bySize[4000].etcdCPU.Seconds() / bySize[1000].etcdCPU.Seconds()
	fmt.Printf("etcd's CPU time for 4,000 Services is %.1f times that for 1,000.\n", growth)
	return errors.Join(
		benchgate.Gate{Target: 5, LowerIsBetter: true}.Check(os.Stdout, "that ratio", growth),
		benchgate.Gate{Target: 1, LowerIsBetter: true}.Check(os.Stdout, "the slowest status", bySize[10_000].slowestStatus.Seconds()),
	)
}

// run starts the pod and cuts another node's power at the same time.
func (p *publication) run(ctx context.Context) error {
	if err := applyMany(ctx, p.Bed, publisher, "service", serviceFormat, p.services, servicesPerFile); err != nil {
		return err
	}
	etcd, err := p.Process("kvstore", "east")
	if err != nil {
		return err
	}
	if err := wait.SleepErr(ctx, 3*time.Second); err != nil { // All agents program the Services.
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	tasks, ctx := errgroup.WithContext(ctx)
	published := make(chan struct{})
	tasks.Go(func() error {
		defer close(published)
		return p.publish(ctx, etcd)
	})
	tasks.Go(func() error { return p.timeFailover(ctx) })
	tasks.Go(func() error { return p.timeStatus(ctx, published) })
	return tasks.Wait()
}

func (p *publication) publish(ctx context.Context, etcd int) error {
	before, err := clibed.CPU(etcd)
	if err != nil {
		return err
	}
	began := time.Now()
	if _, err := p.RunPod(ctx, publisher, "backend", "backend", "sleep", "infinity"); err != nil {
		return err
	}

	client := api.NewClient(p.Socket(publisher))
	defer client.Close()
	err = clibed.Eventually(ctx, publishTimeout, func() error {
		status, err := client.Status(ctx)
		if err != nil {
			return err
		}
		if t := status.Tables["publications"]; t.Rows < p.services || t.Pending+t.Errors > 0 {
			return fmt.Errorf("%d entries are not in etcd yet", t.Pending+t.Errors)
		}
		return nil
	})
	if err != nil {
		return err
	}

	p.took = time.Since(began)
	after, err := clibed.CPU(etcd)
	p.etcdCPU = after - before
	return err
}

// timeFailover measures until the other cluster stops using a dead node.
func (p *publication) timeFailover(ctx context.Context) error {
	if _, err := clibed.Output(p.Testbed(ctx, "kill", "node", victim)); err != nil {
		return err
	}
	began := time.Now()

	client := api.NewClient(p.Socket(observer))
	defer client.Close()
	err := clibed.Eventually(ctx, publishTimeout, func() error {
		members, err := client.Members(ctx)
		if err != nil {
			return err
		}
		isOut := func(n api.NodeLiveness) bool { return n.NodeName().String() == victim && n.Quarantined }
		if !slices.ContainsFunc(members.Nodes, isOut) {
			return errors.New("the dead node is still in service")
		}
		return nil
	})
	p.failover = time.Since(began)
	return err
}

// timeStatus asks the publisher and a receiver in turn, until a little after the publication.
func (p *publication) timeStatus(ctx context.Context, published <-chan struct{}) error {
	const afterwards = 6
	for i, left := 0, afterwards; left > 0; i++ {
		began := time.Now()
		// The dead node makes it exit with 1.
		out, err := clibed.Output(p.CLI(ctx, []string{publisher, observer}[i%2], "status"))
		if out == "" {
			return err
		}
		p.slowestStatus = max(p.slowestStatus, time.Since(began))

		select {
		case <-published:
			left--
		default:
		}
		if err := wait.SleepErr(ctx, 200*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}
