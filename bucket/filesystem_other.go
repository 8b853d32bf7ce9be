//go:build !linux

package bucket

import "os"

// openInRoot opens the file of key for reading. It does not leave the bucket directory.
func (b *Filesystem) openInRoot(key string) (*os.File, error) { return b.root.Open(key) }
