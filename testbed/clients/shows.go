package main

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// shows are the multi-request tests, by their name in the table. They get the
// remaining arguments.
var shows = map[string]func(address string, words []string) (clientResult, error){
	"lockstep":  lockstep,
	"orders":    orders,
	"downloads": downloads,
	"watches":   watches,
	"beside":    beside,
	"silence":   silence,
}

// lockstep has one stream on which each message waits for the previous response.
func lockstep(address string, words []string) (a clientResult, err error) {
	long, err := time.ParseDuration(words[0])
	if err != nil {
		return a, err
	}
	cc, err := dial(address)
	if err != nil {
		return a, err
	}
	defer cc.Close()
	stream, err := cc.NewStream(background, bidirectional, method("Talk"))
	if err != nil {
		return a, err
	}
	n := 0
	began := time.Now()
	for ; time.Since(began) < long; n++ {
		if err := stream.SendMsg(wrapperspb.String("x")); err != nil && err != io.EOF {
			return a, err
		}
		if err := stream.RecvMsg(new(wrapperspb.StringValue)); err != nil {
			return a, fmt.Errorf("after %d messages in %v: %w", n, time.Since(began), err)
		}
	}
	return clientResult{Status: "no break", Rate: float64(n) / time.Since(began).Seconds(), Unit: "messages"}, nil
}

// orders runs 64 callers with numbered calls. The servers count each call's executions.
func orders(address string, words []string) (a clientResult, err error) {
	long, err := time.ParseDuration(words[0])
	if err != nil {
		return a, err
	}
	cc, err := dial(address)
	if err != nil {
		return a, err
	}
	defer cc.Close()
	var number atomic.Int64
	var mu sync.Mutex
	failed := map[string]int{}
	var calling sync.WaitGroup
	began := time.Now()
	for range 64 {
		calling.Go(func() {
			for time.Since(began) < long {
				in := wrapperspb.Int64(number.Add(1))
				if err := cc.Invoke(background, method("Order"), in, new(wrapperspb.Int64Value)); err != nil {
					mu.Lock()
					failed[status.Code(err).String()]++
					mu.Unlock()
				}
			}
		})
	}
	calling.Wait()
	a = clientResult{Status: "every call succeeded", Rate: float64(number.Load()) / time.Since(began).Seconds(), Unit: "calls"}
	if len(failed) > 0 {
		a.Status = fmt.Sprint("failed: ", failed)
	}
	return a, nil
}

// downloads repeatedly runs 50 concurrent 1 MiB downloads, with windows large
// enough for all.
func downloads(address string, words []string) (a clientResult, err error) {
	times, err := strconv.Atoi(words[0])
	if err != nil {
		return a, err
	}
	began := time.Now()
	for range times {
		cc, err := dial(address, grpc.WithInitialWindowSize(16<<20), grpc.WithInitialConnWindowSize(256<<20))
		if err != nil {
			return a, err
		}
		var loading sync.WaitGroup
		hung := make(chan error, 50)
		for range 50 {
			loading.Go(func() {
				ctx, cancel := context.WithTimeout(background, time.Minute)
				defer cancel()
				var got counter
				if _, err := converse(ctx, cc, "Give", strconv.Itoa(1<<20), request{size: -1, read: -1}, &got); err != nil {
					hung <- err
				} else if got != 1<<20 {
					hung <- fmt.Errorf("%d bytes came", got)
				}
			})
		}
		loading.Wait()
		cc.Close()
		if len(hung) > 0 {
			return a, fmt.Errorf("%d of 50 downloads failed, the first: %w", len(hung), <-hung)
		}
	}
	return clientResult{Status: "all whole", Rate: float64(50*times) / time.Since(began).Seconds(), Unit: "MiB"}, nil
}

// counter counts what is written to it.
type counter int

func (c *counter) Write(b []byte) (int, error) {
	*c += counter(len(b))
	return len(b), nil
}

// watches holds one long stream, while many others on its connection are canceled
// after their first event.
func watches(address string, words []string) (a clientResult, err error) {
	times, err := strconv.Atoi(words[0])
	if err != nil {
		return a, err
	}
	cc, err := dial(address)
	if err != nil {
		return a, err
	}
	defer cc.Close()
	watch := func(ctx context.Context) (grpc.ClientStream, error) {
		stream, err := cc.NewStream(ctx, bidirectional, method("Watch"))
		if err != nil {
			return nil, err
		}
		if err := stream.SendMsg(wrapperspb.String("")); err != nil && err != io.EOF {
			return nil, err
		}
		if err := stream.CloseSend(); err != nil {
			return nil, err
		}
		return stream, stream.RecvMsg(new(wrapperspb.StringValue))
	}
	long, err := watch(background)
	if err != nil {
		return a, err
	}
	for i := range times {
		ctx, cancel := context.WithCancel(background)
		_, err := watch(ctx)
		cancel()
		if err != nil {
			return a, fmt.Errorf("watch %d: %w", i, err)
		}
	}
	for range 2 { // the first may have been on its way before
		if err := long.RecvMsg(new(wrapperspb.StringValue)); err != nil {
			return a, fmt.Errorf("the long stream, beside %d short ones: %w", times, err)
		}
	}
	return clientResult{Status: "the long stream goes on"}, nil
}

// beside keeps calls pending while another to the same server fails with a long message.
func beside(address string, _ []string) (a clientResult, err error) {
	var waiting sync.WaitGroup
	others, err := dial(address)
	if err != nil {
		return a, err
	}
	defer others.Close()
	failed := make(chan error, 20)
	for range 20 {
		waiting.Go(func() {
			if _, err := converse(background, others, "Say", "slow 2000", request{size: -1, read: -1}, io.Discard); err != nil {
				failed <- err
			}
		})
	}
	cc, err := dial(address)
	if err != nil {
		return a, err
	}
	defer cc.Close()
	for range 5 {
		_, err := converse(background, cc, "Say", "error 3 100000", request{size: -1, read: -1}, io.Discard)
		if code := status.Code(err); code == codes.OK || code == codes.Unavailable {
			return a, fmt.Errorf("the call with the long text: %w", err)
		}
	}
	waiting.Wait()
	if len(failed) > 0 {
		return a, fmt.Errorf("%d of 20 calls beside it: %w", len(failed), <-failed)
	}
	return clientResult{Status: "the other calls succeed"}, nil
}

// silence blackholes a connection (see route.silent) whose client uses gRPC keepalives.
func silence(address string, _ []string) (a clientResult, err error) {
	cc, err := dial(address, grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 2 * time.Second, PermitWithoutStream: true}))
	if err != nil {
		return a, err
	}
	defer cc.Close()
	silent := false
	for range 1000 {
		ctx, cancel := context.WithTimeout(background, time.Second)
		_, err = converse(ctx, cc, "Say", "x", request{size: -1, read: -1}, io.Discard)
		cancel()
		if err == nil && silent {
			return clientResult{Status: "calls work again"}, nil
		}
		silent = silent || err != nil
	}
	return a, fmt.Errorf("1000 calls, the last: %w", err)
}
