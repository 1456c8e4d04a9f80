package http2

import "sync"

// blockBuffer holds body data that waits for its receiver. Its blocks are
// pooled, because megabytes from a distant sender stay for only milliseconds.
type blockBuffer struct {
	blocks []*block
	begin  int // offset of the unsent data in the first block
	size   int
}

// block has room for a DATA frame.
type block [maxFrame]byte

var blocks = sync.Pool{New: func() any { return new(block) }}

func (h *blockBuffer) add(data []byte) {
	for len(data) > 0 {
		end := (h.begin + h.size) % maxFrame
		if end == 0 {
			h.blocks = append(h.blocks, blocks.Get().(*block))
		}
		n := copy(h.blocks[len(h.blocks)-1][end:], data)
		h.size += n
		data = data[n:]
	}
}

// first returns the next contiguous data.
func (h *blockBuffer) first() []byte {
	return h.blocks[0][h.begin:min(maxFrame, h.begin+h.size)]
}

// drop discards the first n bytes, at most len(h.first()).
func (h *blockBuffer) drop(n int) {
	h.begin += n
	h.size -= n
	if h.begin < maxFrame && h.size > 0 {
		return
	}
	blocks.Put(h.blocks[0])
	h.blocks[0] = nil
	h.blocks = h.blocks[1:]
	h.begin = 0
	if h.size == 0 {
		h.blocks = nil
	}
}

// truncate discards the last n bytes.
func (h *blockBuffer) truncate(n int) {
	h.size -= n
	if h.size == 0 {
		h.clear()
		return
	}
	for last := len(h.blocks) - 1; last*maxFrame >= h.begin+h.size; last-- {
		blocks.Put(h.blocks[last])
		h.blocks = h.blocks[:last]
	}
}

func (h *blockBuffer) clear() {
	for _, b := range h.blocks {
		blocks.Put(b)
	}
	*h = blockBuffer{}
}
