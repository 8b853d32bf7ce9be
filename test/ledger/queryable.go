package ledger

import (
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
)

// Queryable lets Prometheus' engine compute the expected result of a query. The series must be sorted by labels.
func Queryable(series []storage.Series) storage.Queryable {
	selectSeries := func(_ bool, _ *storage.SelectHints, matchers ...*labels.Matcher) storage.SeriesSet {
		return &listSet{SeriesSet: storage.EmptySeriesSet(), rest: slices.DeleteFunc(slices.Clone(series),
			func(s storage.Series) bool { return !labels.Selector(matchers).Matches(s.Labels()) })}
	}
	return &storage.MockQueryable{MockQuerier: &storage.MockQuerier{SelectMockFunction: selectSeries}}
}

type listSet struct {
	storage.SeriesSet

	current storage.Series
	rest    []storage.Series
}

func (s *listSet) At() storage.Series { return s.current }

func (s *listSet) Next() bool {
	if len(s.rest) == 0 {
		return false
	}
	s.current, s.rest = s.rest[0], s.rest[1:]
	return true
}
