package timelist

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
)

// Resolver restores the chunks of a block for code that reads the whole block. It loads the first list file
// when it meets a values record, and the second if a list is corrupt. It is not safe for concurrent use.
type Resolver struct {
	ctx   context.Context //nolint:containedctx // The resolver lives as long as one pass over the block.
	src   blockreader.Source
	files []*blockreader.File

	loaded    [][]byte
	notFound  error // from a file that should exist
	data, out []byte
}

// NewResolver returns a resolver for the block with the given chunk files, in the order of their numbers. Only
// their names and sizes are used. A missing file must have the size 0. NewResolver does no I/O.
func NewResolver(ctx context.Context, src blockreader.Source, files []*blockreader.File) *Resolver {
	return &Resolver{ctx: ctx, src: src, files: files[:min(len(files), Files)]}
}

// Join returns the chunk of a values record, and its list. The chunk is valid until the next call. Join
// returns any other record unchanged, with the Ref 0. It also does so for a values record whose checksum is
// wrong, so that the caller's own check finds the corruption.
//
// The error is a blockreader.CorruptionError if no file has the record's list. Other errors come from the source.
func (s *Resolver) Join(r blockreader.Record) (blockreader.Record, Ref, error) {
	ref, err := RefOf(r.Encoding(), r.Data())
	if ref == 0 && err == nil || !r.Intact() {
		return r, 0, nil
	}
	if err != nil {
		return r, 0, err
	}

	corruption := error(ErrList)
	for i := range s.files {
		file, err := s.File(i)
		if err != nil {
			return r, 0, err
		}
		list, err := ParseList(file[min(ref.Offset(), int64(len(file))):])
		if err != nil {
			continue
		}
		enc := r.Encoding()
		if s.data, enc, corruption = Join(s.data[:0], enc, r.Data(), list); corruption == nil {
			joined := blockreader.MakeRecord(s.out, enc, s.data)
			s.out = joined.All
			return joined, newRef(int(ref.Offset()), int(list.Size())), nil
		}
	}
	return r, 0, cmp.Or(s.notFound, corruption) // One missing response does not prove a loss.
}

// File returns the content of list file i, counted from 0, which must be one of the block's files. The
// content of a missing file is empty. The caller must not modify the result.
func (s *Resolver) File(i int) ([]byte, error) {
	for len(s.loaded) <= i {
		f := s.files[len(s.loaded)]
		data := make([]byte, min(f.Size, MaxFileBytes))
		if len(data) > 0 {
			if err := s.src.ReadAt(s.ctx, f.Name, data, 0); errors.Is(err, bucket.ErrNotFound) {
				data, s.notFound = nil, fmt.Errorf("read %s: %w", f.Name, err)
			} else if err != nil {
				return nil, fmt.Errorf("read %s: %w", f.Name, err)
			}
		}
		s.loaded = append(s.loaded, data)
	}
	return s.loaded[i], nil
}
