package flows

// cache is a bounded map that forgets the entries that were not used lately.
// It holds at most twice cacheSize entries.
type cache[K comparable, V any] struct{ recent, older map[K]V }

const cacheSize = 2048

func (c *cache[K, V]) get(key K) (V, bool) {
	value, ok := c.recent[key]
	if !ok {
		value, ok = c.older[key]
		if ok {
			c.put(key, value)
		}
	}
	return value, ok
}

func (c *cache[K, V]) put(key K, value V) {
	if c.recent == nil || len(c.recent) >= cacheSize {
		c.recent, c.older = map[K]V{}, c.recent
	}
	c.recent[key] = value
}

func (c *cache[K, V]) clear() {
	c.recent = nil
	c.older = nil
}
