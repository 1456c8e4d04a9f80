package saveddata

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	"causeway/internal/dev/testenv"
)

// await repeats a check until it passes. A failure does not end the test, so that one
// run shows all that is missing.
func (c cluster) await(check func() error) {
	c.Helper()
	var err error
	testenv.Poll(time.Minute, func() bool {
		err = check()
		return err == nil
	})
	if err != nil {
		c.Error(err)
	}
}

// list returns a listing. Commands that report a problem fail after printing theirs.
func (c cluster) list(name string, into any) error {
	out, err := c.run("", ListingArgs(c.bed.Dir(), Listings[name])...)
	if !json.Valid(out) {
		return errors.Join(fmt.Errorf("%s printed %q", Listings[name], out), err)
	}
	return json.Unmarshal(out, into)
}

// wantFacts waits for the facts that apply, and that the release could list. It gets
// each listing once if it can, since "policy status" waits 10 s for the absent peers.
func (c cluster) wantFacts(all []fact, applies func(fact) bool) {
	c.Helper()
	for _, name := range slices.Sorted(maps.Keys(Listings)) {
		saved, isListed := c.files["listed/"+name+".json"]
		wanted := slices.DeleteFunc(slices.Clone(all), func(f fact) bool { return f.listing != name || !applies(f) })
		if !isListed || len(wanted) == 0 {
			continue
		}

		c.await(func() error {
			var now any
			failed := c.list(name, &now)
			for _, f := range wanted {
				failed = errors.Join(failed, f.compare(decode(c.T, saved), now))
			}
			return failed
		})
	}
}

// wantKeys waits until etcd has the saved values of the keys that match a pattern.
func (c cluster) wantKeys(patterns ...*regexp.Regexp) {
	c.Helper()
	client := c.dialEtcd()
	defer client.Close()

	c.await(func() (failed error) {
		now, err := DumpEtcd(c.Context(), client)
		if err != nil {
			return err
		}
		for _, saved := range c.etcd.Keys {
			if !slices.ContainsFunc(patterns, func(p *regexp.Regexp) bool { return p.MatchString(saved.Key) }) {
				continue
			}

			i := slices.IndexFunc(now.Keys, func(k Key) bool { return k.Key == saved.Key })
			if i < 0 {
				failed = errors.Join(failed, fmt.Errorf("etcd lacks %s", saved.Key))
			} else if !covers(valueOf(now.Keys[i]), valueOf(saved)) {
				failed = errors.Join(failed, fmt.Errorf("%s is %s, but was %s", saved.Key, now.Keys[i].Value(), saved.Value()))
			}
		}
		return failed
	})
}

// valueOf decodes a value if it is JSON.
func valueOf(k Key) (value any) {
	if json.Unmarshal([]byte(k.Value()), &value) != nil {
		return k.Value()
	}
	return value
}
