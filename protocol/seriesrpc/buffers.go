package seriesrpc

import "sync"

// maxPooledBytes is the capacity of the largest buffer that a bufferPool keeps. Only a frame with a
// very large chunk exceeds it.
const maxPooledBytes = 256 << 10

// bufferPool is a gRPC mem.BufferPool for outgoing frames. Unlike the pools of gRPC, it does not
// clear a buffer, which would cost more than encoding a small response. A buffer can hold bytes of
// another tenant, so the caller must truncate it and send only the bytes that it has appended.
type bufferPool struct{ pool sync.Pool }

// Get returns a buffer of the given length, with arbitrary content.
func (p *bufferPool) Get(length int) *[]byte {
	if b, ok := p.pool.Get().(*[]byte); ok && cap(*b) >= length {
		*b = (*b)[:length]
		return b
	}
	return new(make([]byte, length))
}

// Put returns a buffer to the pool.
func (p *bufferPool) Put(b *[]byte) {
	if cap(*b) <= maxPooledBytes {
		p.pool.Put(b)
	}
}
