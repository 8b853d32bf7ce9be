package exposition

import (
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/metadata"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/metricfamily"
)

// costDeclaration is the memory of a family and of its map entry, without the strings.
const costDeclaration = 160

type family struct {
	name     string
	metadata metadata.Metadata
	used     bool
}

// families holds the metric families that HELP, TYPE and UNIT entries have declared. Scripts often
// declare all families first, and then mix their samples. The zero value is ready to use.
type families struct {
	byName map[string]*family
	used   []*family // the families that have a sample
}

// declare returns the metadata of the family with the given name.
func (fs *families) declare(name []byte) *metadata.Metadata {
	if fs.byName == nil {
		fs.byName = map[string]*family{}
	}
	f := fs.byName[string(name)]
	if f == nil {
		f = &family{name: string(name)}
		fs.byName[f.name] = f
	}
	return &f.metadata
}

// use records a sample of a metric. It returns the family, or nil if none is declared.
func (fs *families) use(metric string) *family {
	f := fs.byName[metric]
	if f == nil {
		i := max(0, strings.LastIndexByte(metric, '_'))
		f = fs.byName[metric[:i]]
		if f == nil || !slices.Contains(metricfamily.Suffixes(f.metadata.Type), metric[i:]) {
			return nil
		}
	}
	if !f.used {
		f.used = true
		fs.used = append(fs.used, f)
	}
	return f
}

// addUsed adds the metadata of the families that have a sample to r.
func (fs *families) addUsed(r *remotewrite.Request) error {
	for _, f := range fs.used {
		if err := r.AddFamily(f.name, f.metadata); err != nil {
			return err
		}
	}
	return nil
}
