// Package tabletest provides helpers for tests that write tables and wait for
// derived state. It has no state of its own. Only tests may import it.
package tabletest

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
)

// Timeout is the timeout for every wait. Reaching it fails the test.
const Timeout = 10 * time.Second

// New returns empty tables.
func New(t *testing.T) *table.Tables {
	t.Helper()
	tables, err := table.NewTables()
	if err != nil {
		t.Fatal(err)
	}
	return tables
}

// Run runs a task until the test ends.
func Run(t *testing.T, task func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- task(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// Until waits for a condition, re-evaluating it whenever the table changes.
func Until[T any](
	t *testing.T, tables *table.Tables, rows table.Table[T], what string, condition func(statedb.ReadTxn) bool,
) {
	t.Helper()
	deadline := time.After(Timeout)
	for {
		answers := rows.Answers()
		txn := tables.DB.ReadTxn()
		_, changed := rows.AllWatch(txn)
		if condition(txn) {
			return
		}
		select {
		case <-answers:
		case <-changed:
		case <-deadline:
			t.Fatalf("%s: not so after %s", what, Timeout)
		}
	}
}

// Put writes objects.
func Put[T any](t *testing.T, tables *table.Tables, rows table.Table[T], objects ...T) {
	t.Helper()
	txn := tables.DB.WriteTxn(rows)
	defer txn.Abort()
	for _, o := range objects {
		if _, _, err := rows.Insert(txn, table.NewRow(o)); err != nil {
			t.Fatal(err)
		}
	}
	txn.Commit()
}

// Remove deletes the row with a key.
func Remove[T any](t *testing.T, tables *table.Tables, rows table.Table[T], key string) {
	t.Helper()
	txn := tables.DB.WriteTxn(rows)
	defer txn.Abort()
	if err := table.Remove(txn, rows, key); err != nil {
		t.Fatal(err)
	}
	txn.Commit()
}

// Keys lists the keys of a table.
func Keys[T any](txn statedb.ReadTxn, rows table.Table[T]) string {
	var out []string
	for row := range rows.All(txn) {
		out = append(out, rows.Key(row.Object))
	}
	return strings.Join(out, " ")
}

// Eventually polls until a condition is true. Use it when there is no change
// notification.
func Eventually(t *testing.T, what string, so func() bool) {
	t.Helper()
	for deadline := time.Now().Add(Timeout); !so(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%s: not so after %s", what, Timeout)
		}
	}
}
