package influx

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/influxdata/line-protocol/v2/lineprotocol"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/test/cputime"
	"github.com/duramendb/duramen/test/testseed"
)

var errOverBudget = errors.New("over budget")

// budget is a remotewrite.Memory with a limit.
type budget struct{ used, limit int }

func (b *budget) Grant(n int) (int, error) {
	if b.used+n > b.limit {
		return 0, errOverBudget
	}
	b.used += n
	return n, nil
}

func convert(c converter, memory *budget) (*remotewrite.Request, error) {
	c.r, c.now = &remotewrite.Request{}, time.UnixMilli(99)
	c.r.Reset(nil, 0, memory)
	return c.r, c.convert()
}

// describe returns one line for each series of r, and one for each rejection reason.
func describe(t *testing.T, r *remotewrite.Request) (lines []string) {
	t.Helper()
	from := 0
	for i, s := range r.Batch.Series {
		lset, err := remotewrite.AppendLabels1(nil, r, r.Labels[i])
		require.NoError(t, err)
		line := lset[len(lset)-1].Value + labels.New(lset[:len(lset)-1]...).String()
		for _, f := range r.Batch.Floats[from:s.FloatsEnd] {
			line += fmt.Sprintf(" %v@%d", f.V, f.T)
		}
		lines, from = append(lines, line), s.FloatsEnd
	}
	for _, s := range r.Skipped {
		lines = append(lines, fmt.Sprintf("%d %s: %s", s.Samples, s.Reason, s.Example))
	}
	return lines
}

func TestConvert(t *testing.T) {
	const lost = ": different fields or timestamps map to one series and millisecond"
	for name, c := range map[string]struct {
		body, precision string
		suffix          bool
		want            []string
	}{
		"types": {
			body: `m f=-1.5e3,i=-2i,u=18446744073709551615u,yes=t,no=FALSE,text="a"`,
			want: []string{
				"m_f{} -1500@99", "m_i{} -2@99", "m_u{} 1.8446744073709552e+19@99", "m_yes{} 1@99", "m_no{} 0@99",
			},
		},
		"value":        {body: "m value=1,b=2", want: []string{"m{} 1@99", "m_b{} 2@99"}},
		"value suffix": {body: "m value=1", suffix: true, want: []string{"m_value{} 1@99"}},
		"names": {
			body: `5a.b:c\ ä,1:x=v\,\ ä,k\=y=2 9-z=1`,
			want: []string{`_5a_b:c___9_z{_1_x="v, ä", k_y="2"} 1@99`},
		},
		"comments, empty lines and text with newlines": {
			body: "# c\r\n\r\nm a=\"x\nm b=1\n\\\"\",c=2\r\n", want: []string{"m_c{} 2@99"},
		},
		"any order of lines and tags": {
			body: "m,a=1,b=2 f=3 3\nn f=0 1\nm,b=2,a=1 f=1 1\nm,a=1,b=2 f=2 2", precision: "s",
			want: []string{`m_f{a="1", b="2"} 1@1000 2@2000 3@3000`, "n_f{} 0@1000"},
		},
		"the last value wins": {body: "m f=1 5\nm f=3,f=2 5\nm g=1\nm g=0", want: []string{"m_f{} 2@0", "m_g{} 0@99"}},
		"one millisecond": {
			body: "m f=2 1000002\nm f=1 1000001\nm g=1 1\nm g=1 2",
			want: []string{"m_f{} 2@1", "m_g{} 1@0", "2 duplicate_timestamp: m_f" + lost},
		},
		"colliding names": {
			body: "m a.b=1,a-b=2\nm_a b=3\nm_a_b value=4",
			want: []string{"m_a_b{} 4@99", "3 duplicate_timestamp: m_a_b" + lost},
		},
		"labels that the distributor rejects": {
			body: "m,__name__=x f=1\nm,a.b=1,a-b=2 f=1",
			want: []string{`m_f{__name__="x"} 1@99`, `m_f{a_b="1", a_b="2"} 1@99`},
		},
		"colliding tags": {
			body: "m,位置=a f=1\nm,设备=a f=1", want: []string{`m_f{__="a"} 1@99`, "1 duplicate_timestamp: m_f" + lost},
		},
		"Windows":            {body: "\uFEFFm f=1 5\r\nn f=1i\r\n", want: []string{"m_f{} 1@0", "n_f{} 1@99"}},
		"negative timestamp": {body: "m f=1 -1", precision: "u", want: []string{"m_f{} 1@-1"}},
		"hours":              {body: "m f=1 2", precision: "h", want: []string{"m_f{} 1@7200000"}},
		"overflow": {
			body: "m f=1 1\nm f=1,g=2 9223372037\nm f=1 99999999999999999999\nm f=1 -", precision: "s",
			want: []string{
				"m_f{} 1@1000",
				`4 invalid_line: line 2: timestamp "9223372037" is out of range; check the parameter precision`,
			},
		},
		"invalid value": {
			body: "a t=\"\n\"\nm f=1,g=1e999,t=\"\nx f=1\n\"\nn f=2",
			want: []string{"n_f{} 2@99", `1 invalid_line: line 3: field "g": line-protocol value out of range`},
		},
		"invalid syntax": {
			body: "m f=1\nm,a= f=1\nm\nm f=NaN\nm f=1 1 1\nm,a=\xff f=1\nn f=2",
			want: []string{
				"m_f{} 1@99", "n_f{} 2@99",
				`5 invalid_line: line 2: expected tag value after tag key "a", but none found`,
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			unit, err := parsePrecision(c.precision)
			require.NoError(t, err)
			r, err := convert(converter{body: []byte(c.body), unit: unit, suffix: c.suffix}, &budget{limit: 1 << 20})
			require.NoError(t, err)
			require.Equal(t, c.want, describe(t, r))
		})
	}
}

// TestConvertMatchesModel compares random requests with a map in which the last value wins.
func TestConvertMatchesModel(t *testing.T) {
	random := rand.New(rand.NewPCG(testseed.New(t), 0))
	for range 200 {
		var e lineprotocol.Encoder
		e.SetPrecision(lineprotocol.Millisecond)
		series := map[string]*[5]float64{}
		for value := range 40 {
			tag := []string{"a b", "a,b", "a=b"}[random.IntN(3)]
			field, at := fmt.Sprint("f", random.IntN(3)), random.IntN(5)
			e.StartLine("m")
			e.AddTag("k", tag)
			e.AddField(field, lineprotocol.IntValue(int64(value+1)))
			e.EndLine(time.UnixMilli(int64(at)))
			name := fmt.Sprintf("m_%s{k=%q}", field, tag)
			if series[name] == nil {
				series[name] = new([5]float64)
			}
			series[name][at] = float64(value + 1)
		}

		var want []string
		for line, values := range series {
			for at, v := range values {
				if v != 0 {
					line += fmt.Sprintf(" %v@%d", v, at)
				}
			}
			want = append(want, line)
		}
		r, err := convert(converter{body: e.Bytes(), unit: time.Millisecond}, &budget{limit: 1 << 20})
		require.NoError(t, err)
		require.ElementsMatch(t, want, describe(t, r))
	}
}

// TestConvertChargesItsMemory compares all allocations, including garbage, with the charged memory.
// A slice that grows by append allocates up to 6 times its final size in total.
func TestConvertChargesItsMemory(t *testing.T) {
	const n = 100_000
	var distinct strings.Builder
	for i := range n {
		fmt.Fprintf(&distinct, "m %d=1\n", i)
	}
	long := strings.Repeat("x", n)
	for name, body := range map[string]string{
		"long tags, many fields":   "m,a=" + long + " " + strings.Repeat("f=1,", n) + "f=1",
		"long name, many fields":   long + " " + strings.Repeat("f=1,", n) + "f=1",
		"many tags":                "m" + strings.Repeat(",1=b", n) + " f=1",
		"many series":              distinct.String(),
		"many duplicates":          "m" + strings.Repeat(",a=b", 50) + " " + strings.Repeat("a.=1,a-=2,", n/20) + "f=1",
		"fields between long text": "m " + strings.Repeat("f=1,t=\"\n\",", n) + "f=1",
		"many invalid lines":       strings.Repeat("a\n", n),
		"many invalid values":      strings.Repeat("a b=tt\n", n),
		"quoted control bytes":     "m f=t" + strings.Repeat("\x01", n),
		"invalid UTF-8 in text":    "m f=\"" + strings.Repeat("\xff\x01\x01\n", n) + "\"",
		"escapes in text":          "m f=\"" + strings.Repeat("xxxxxxxx\\\"\n", n) + "\"",
	} {
		t.Run(name, func(t *testing.T) {
			data, memory := []byte(body), &budget{limit: 64 << 20}
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			_, err := convert(converter{body: data, unit: 1}, memory)
			runtime.ReadMemStats(&after)
			if strings.HasPrefix(name, "long") {
				require.ErrorIs(t, err, errOverBudget)
			} else {
				require.NoError(t, err)
			}
			t.Logf("allocated %d, charged %d", after.TotalAlloc-before.TotalAlloc, memory.used)
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(6*memory.used))
		})
	}
}

func FuzzConvert(f *testing.F) {
	f.Add([]byte("m\\ x,a\\,=b\\=,0=ä f=1i,value=t,s=\"a\\\"\n\",u=1u,g=.5e3 -12\r\n# c\nm f=1\nm f=2"), false)
	f.Add([]byte("m a\\\\,=1x 1\nm f=1 9999999999999\nm f=\"\xff"), true)
	f.Fuzz(func(t *testing.T, body []byte, suffix bool) {
		r, err := convert(converter{body: body, unit: time.Second, suffix: suffix}, &budget{limit: 64 << 20})
		if err != nil {
			require.ErrorIs(t, err, errOverBudget)
			return
		}

		from, known := 0, map[string]bool{}
		for i, s := range r.Batch.Series {
			lset, err := remotewrite.AppendLabels1(nil, r, r.Labels[i])
			require.NoError(t, err)
			require.True(t, model.LegacyValidation.IsValidMetricName(lset[len(lset)-1].Value))
			for _, l := range lset {
				require.True(t, model.LegacyValidation.IsValidLabelName(l.Name))
			}
			name := fmt.Sprintf("%q", lset)
			require.False(t, known[name], "a series occurs once")
			known[name] = true

			require.Greater(t, s.FloatsEnd, from)
			for j := from + 1; j < s.FloatsEnd; j++ {
				require.Less(t, r.Batch.Floats[j-1].T, r.Batch.Floats[j].T)
			}
			from = s.FloatsEnd
		}
	})
}

// BenchmarkConvert converts lines with one field, for which the tags have the highest cost per sample.
func BenchmarkConvert(b *testing.B) {
	const lines = 2000
	var body []byte
	for i := range lines {
		body = fmt.Appendf(body, "container_memory,cluster=eu-central-1,container=worker-%d,"+
			"host=node-%04d.example.com,job=kubelet,namespace=production,pod=checkout-7d9f8b6c5-%05d "+
			"usage=%d.5 1740787200000000000\n", i%10, i/100, i/10, i)
	}
	r := &remotewrite.Request{}
	b.ReportAllocs()
	begin := cputime.Used()
	for b.Loop() {
		r.Reset(r.Buf[:0], 1<<30, nil)
		c := converter{r: r, body: body, unit: 1}
		require.NoError(b, c.convert())
	}
	b.ReportMetric(float64(cputime.Used()-begin)/float64(b.N*lines), "cpu-ns/sample")
}
