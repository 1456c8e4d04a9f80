package api

// MapUsage is the use of a BPF map whose size is configurable, or of another map
// that is full.
type MapUsage struct {
	// Name is the map's key in the "maps" section of the configuration, if it has
	// one. Otherwise Entries and Capacity are 0.
	Name     string `json:"name"`
	Entries  int    `json:"entries"`
	Capacity int    `json:"capacity"`
	// Waiting is the number of table rows that are not applied because the map is
	// full.
	Waiting int `json:"waiting"`
}
