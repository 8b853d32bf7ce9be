package influx

import (
	"bytes"
	"slices"

	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
)

// The head of a line is its measurement and its tags. The conversion cache holds the result for each head. The
// decoder cannot skip a head, so it reads a copy of the body in which a placeholder replaces each cached head.
//
// A line may be the continuation of a text field. Replacing its start is harmless, because a cached head has no
// quotes, and because text is not stored.

// placeholder is the measurement that replaces a cached head.
const placeholder = "m"

// costHead is the memory of a head and of its lookup.
const costHead = 64

//nolint:gochecknoglobals // It is a constant.
var protocolKey = conversioncache.NewKey("influx")

// head locates the head of one line. converter.lookups has its key, and the record of converter.saveHead.
type head struct{ offset, length int }

// replaceCachedHeads replaces c.body with a copy that has placeholders, and lists the heads of that copy.
func (c *converter) replaceCachedHeads() error {
	if err := c.listHeads(); err != nil {
		return err
	}
	c.cache.GetAll(c.lookups)

	if err := c.r.Charge(len(c.body)); err != nil {
		return err
	}
	c.text = slices.Grow(c.text[:0], len(c.body))
	copied := 0
	for i, h := range c.heads {
		c.text, copied = append(c.text, c.body[copied:h.offset]...), h.offset
		c.heads[i].offset = len(c.text)
		if c.lookups[i].Record != nil {
			c.text, copied = append(c.text, placeholder...), h.offset+h.length
		}
	}
	c.text = append(c.text, c.body[copied:]...)
	c.body = c.text
	return nil
}

// listHeads fills c.heads and the keys of c.lookups.
func (c *converter) listHeads() error {
	root := protocolKey.With([]byte(c.database.label)).With(c.database.encoded)
	if c.utf8Names {
		root = root.WithNumber(1)
	}

	offset := 0
	for line := range bytes.Lines(c.body) {
		if text := headOf(line); len(text) > 0 && bytes.IndexByte(text, '"') < 0 {
			c.heads = append(c.heads, head{offset, len(text)})
			c.lookups = append(c.lookups, conversioncache.Lookup{Key: root.With(text)})
			if err := c.r.Charge(costHead); err != nil {
				return err
			}
		}
		offset += len(line)
	}
	return nil
}

// headOf returns the part of a line before its first space without an escape, or nil if there is no such space.
func headOf(line []byte) []byte {
	for end := 0; ; end++ {
		n := bytes.IndexByte(line[end:], ' ')
		if n < 0 {
			return nil
		}
		if end += n; end == 0 || line[end-1] != '\\' {
			return line[:end]
		}
	}
}

// findHead returns the lookup for the head that starts with a measurement from the decoder, or nil. A measurement
// with escapes is never found, because the decoder returns a copy of it.
func (c *converter) findHead(measurement []byte) *conversioncache.Lookup {
	offset := cap(c.body) - cap(measurement)
	if offset < 0 || offset >= len(c.body) || &c.body[offset] != &measurement[0] {
		return nil
	}
	for ; c.nextHead < len(c.heads) && c.heads[c.nextHead].offset <= offset; c.nextHead++ {
		if c.heads[c.nextHead].offset == offset {
			return &c.lookups[c.nextHead]
		}
	}
	return nil
}

// saveHead caches the result of convertHead.
func (c *converter) saveHead(key conversioncache.Key, stream uint64) {
	c.record = c.record[:0]
	c.record.AddBytes(c.name)
	c.record.AddBytes(c.encoded)
	c.record.AddNumber(stream)
	c.cache.Put(key, c.record)
}

// loadHead restores the result of convertHead.
func (c *converter) loadHead(record conversioncache.Record) (stream uint64) {
	c.name = append(c.name[:0], record.ReadBytes()...)
	c.encoded = append(c.encoded[:0], record.ReadBytes()...)
	return record.ReadNumber()
}
