package durable

import (
	"bytes"
	"testing"

	"causeway/kvstore"
)

// FuzzLayout damages a set's metadata in etcd or in a backup. That must not lose a value.
func FuzzLayout(f *testing.F) {
	f.Add([]byte("value"), []byte(`{"version":5,"digest":"1"}`), []byte(`{"version":5,"floor":2}`), false)
	f.Add([]byte("value"), []byte(`{"version":5,"deleted":true}`), []byte(`{"version":9223372036854775807}`), false)
	f.Add([]byte("value"), []byte(`{"version":-1,"withheld":true}`), []byte(`{"floor":7}`), true)
	f.Fuzz(func(t *testing.T, value, stamp, mark []byte, partial bool) {
		layout := Layout{Prefix: "set/"}
		markKey := layout.Prefix + markName
		if partial {
			markKey = layout.Prefix + partialName
		}

		c := layout.Parse([]kvstore.Entry{
			{Key: "set/key", Value: value}, {Key: "set/" + stampPrefix + "key", Value: stamp}, {Key: markKey, Value: mark},
		})
		values := c.Values()
		if got, exists := values["key"]; len(values) != 1 || !exists || !bytes.Equal(got, value) {
			t.Errorf("the set is %+v, want the value %q", c, value)
		}
	})
}
