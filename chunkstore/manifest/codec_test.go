package manifest

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
)

func testManifest() *Manifest {
	m, _ := (&Manifest{Tenant: "acme"}).withBlocks([]Block{testBlock(1), testBlock(2)}, 1_700_000_000_000,
		"0123456789abcdef")
	m.Removed = []RemovedBlock{{ULID: testBlock(3).ULID, RemovedAt: 1_700_000_000_001}}
	m.ImportedUntil = 0 // Format 1 lacks the field.
	return m
}

// format2Manifest returns a manifest that sets every field of format 2.
func format2Manifest() *Manifest {
	m := testManifest()
	m.Blocks[0].SeriesIndexBytes, m.Blocks[0].DirectoryBytes = 300, 100
	m.Blocks[0].Labels = map[string]string{"replica": "a", "cluster": "eu"}
	m.Blocks[1].Shard, m.Blocks[1].NoCompact = "1_of_4", "index is too large"
	m.Removed = append(m.Removed, RemovedBlock{ULID: testBlock(4).ULID, RemovedAt: 1_700_000_000_002, Dropped: true})
	m.Lost = []LostRange{
		{MinTime: 5, MaxTime: 10, Reason: "log of ingester/a damaged"}, {MinTime: 5, MaxTime: 11, Reason: "x"},
	}
	return m
}

// fullManifest returns a manifest that sets the fields of all formats.
func fullManifest() *Manifest {
	m := format4Manifest()
	m.Deletions[0].Erased = []Interval{{MinTime: -5, MaxTime: 10}}
	m.Deletions[1].RemainderOf, m.Deletions[1].CancelledIn = 1, 1
	return m
}

// format4Manifest returns a manifest that adds the block field of format 4.
func format4Manifest() *Manifest {
	m := format3Manifest()
	m.Blocks[1].ExpiredFor = 7
	return m
}

// format3Manifest returns a manifest that sets every field of format 3.
func format3Manifest() *Manifest {
	m := format2Manifest()
	m.Blocks[0].IndexBytes, m.Blocks[0].DeletedThrough = 200, 2
	m.Removed = append(m.Removed,
		RemovedBlock{ULID: testBlock(5).ULID, RemovedAt: 1_700_000_000_003, KeepUntil: 1_800_000_000_000})
	m.Deletions = []Deletion{
		{
			ID:        2,
			Selectors: []string{`up`, `{job="a"}`},
			MinTime:   -5,
			MaxTime:   1_700_000_000_000,
			CreatedAt: 1_700_000_000_000,
		},
		{
			ID:        3,
			Selectors: []string{`{__name__=~".+"}`},
			MinTime:   7,
			MaxTime:   7,
			CreatedAt: 1_700_000_000_001,
			Urgent:    true,
		},
	}
	m.NextDeletion = 5
	m.TenantDeletion = &TenantDeletion{RequestedAt: 10, GraceUntil: 20, FinishedAt: 30, Blocks: 4, Bytes: 5}
	return m
}

func encode(t testing.TB, m *Manifest) []byte {
	t.Helper()
	data, err := Encode(m)
	require.NoError(t, err)
	return data
}

// TestFormat checks that stored manifests of every format remain readable, and that the current
// encoding is stable.
func TestFormat(t *testing.T) {
	old, err := os.ReadFile("testdata/format1")
	require.NoError(t, err)
	m, err := Decode(old)
	require.NoError(t, err)
	require.Equal(t, testManifest(), m)

	old, err = os.ReadFile("testdata/format2")
	require.NoError(t, err)
	m, err = Decode(old)
	require.NoError(t, err)
	require.Equal(t, format2Manifest(), m)

	old, err = os.ReadFile("testdata/format3")
	require.NoError(t, err)
	m, err = Decode(old)
	require.NoError(t, err)
	require.Equal(t, format3Manifest(), m)

	old, err = os.ReadFile("testdata/format4")
	require.NoError(t, err)
	m, err = Decode(old)
	require.NoError(t, err)
	require.Equal(t, format4Manifest(), m)

	old, err = os.ReadFile("testdata/format5")
	require.NoError(t, err)
	m, err = Decode(old)
	require.NoError(t, err)
	require.Equal(t, fullManifest(), m)

	m.ImportedUntil = 7
	want, err := os.ReadFile("testdata/format8")
	require.NoError(t, err)
	require.Equal(t, string(want), string(encode(t, m)))
	decoded, err := Decode(want)
	require.NoError(t, err)
	require.Equal(t, m, decoded)
}

// TestDraftPreservesAllFields compares whole manifests, so that it fails if draft omits a newly
// added field.
func TestDraftPreservesAllFields(t *testing.T) {
	m := fullManifest()
	next := *m.draft(0, "").next
	require.Equal(t, m.Version+1, next.Version)
	next.Version, next.SwapID = m.Version, m.SwapID
	require.Equal(t, *m, next)
}

func TestDecodeNormalizesEmptyFields(t *testing.T) {
	payload := `{"tenant":"acme","version":1,"swap_id":"x","removed":[],"lost":[],"deletions":[],"blocks":[{"ulid":` +
		`"00000000040000000000000001","min_time":0,"max_time":1,"level":1,"sources":[],"labels":{}}]}`
	m, err := Decode(append(header(formatVersion, []byte(payload)), payload...))
	require.NoError(t, err)
	require.Nil(t, m.Removed)
	require.Nil(t, m.Lost)
	require.Nil(t, m.Deletions)
	require.Nil(t, m.Blocks[0].Labels)
}

func TestDecodeRejectsFlippedBit(t *testing.T) {
	data := encode(t, fullManifest())
	for i := range data {
		for bit := range 8 {
			data[i] ^= 1 << bit
			_, err := Decode(data)
			require.Error(t, err, "byte %d, bit %d", i, bit)
			require.Equal(t, errkind.Corrupt, errkind.Of(err))
			data[i] ^= 1 << bit
		}
	}
	_, err := Decode(data)
	require.NoError(t, err)
}

func TestDecodeRejectsWrongLength(t *testing.T) {
	data := encode(t, fullManifest())
	for n := range data {
		_, err := Decode(data[:n])
		require.Equal(t, errkind.Corrupt, errkind.Of(err), "%d bytes", n)
	}
	for _, more := range []string{"\n", " ", "\x00", string(data)} {
		_, err := Decode(append(slices.Clone(data), more...))
		require.Equal(t, errkind.Corrupt, errkind.Of(err))
	}
}

func TestDecodeErrorMessages(t *testing.T) {
	data := string(encode(t, testManifest()))
	with := func(payload string) string { return string(header(formatVersion, []byte(payload))) + payload }
	for want, object := range map[string]string{
		"invalid header": "",
		"unsupported format 9, must be between 1 and 8": strings.Replace(data, "manifest 8 ", "manifest 9 ", 1),
		"format 7 does not match":                       strings.Replace(data, "manifest 8 ", "manifest 7 ", 1),
		"unsupported format 0,":                         strings.Replace(data, "manifest 8 ", "manifest 0 ", 1),
		"payload has":                                   data[:len(data)-1],
		"checksum does not match":                       strings.Replace(data, "acme", "acne", 1),
		"unknown field": with(strings.Replace(data[strings.IndexByte(data, '\n')+1:],
			`"swap_id"`, `"tombstones":[],"swap_id"`, 1)),
		"lacks a required field":         with(`{}`),
		"unexpected data after the JSON": with(data[strings.IndexByte(data, '\n')+1:] + "{}"),
	} {
		_, err := Decode([]byte(object))
		require.ErrorContains(t, err, want)
	}
	twice := testManifest()
	twice.Blocks = append(twice.Blocks, twice.Blocks[1])
	_, err := Decode(encode(t, twice))
	require.ErrorContains(t, err, "listed twice")
	unsorted := testManifest()
	slices.Reverse(unsorted.Blocks)
	_, err = Decode(encode(t, unsorted))
	require.ErrorContains(t, err, "out of order")
	later := testManifest()
	later.Blocks[0].AddedVersion = 2
	_, err = Decode(encode(t, later))
	require.ErrorContains(t, err, "newer than the manifest")
	for want, change := range map[string]func(*Manifest){
		"unknown series deletion request 5": func(m *Manifest) {
			m.Blocks[0].DeletedThrough = 5
		},
		"request ID 3 must be positive and below the next free ID 3": func(m *Manifest) { m.NextDeletion = 3 },
		"request ID 0 must be positive and below the next free ID 5": func(m *Manifest) { m.Deletions[0].ID = 0 },
		"deletion 2 is out of order":                                 func(m *Manifest) { m.Deletions[1].ID = 2 },
		"has no series selector": func(m *Manifest) {
			m.Deletions[0].Selectors = nil
		},
		"after max time":                      func(m *Manifest) { m.Deletions[1].MinTime = 8 },
		"must not be after its creation time": func(m *Manifest) { m.Deletions[0].MaxTime++ },
		"out of order): requested at 21": func(m *Manifest) {
			m.TenantDeletion.RequestedAt = 21
		},
		"grace period until 20, finish":       func(m *Manifest) { m.TenantDeletion.FinishedAt = 9 },
		"block count (4) and size (-1 bytes)": func(m *Manifest) { m.TenantDeletion.Bytes = -1 },
		"time past retention is -1 ms":        func(m *Manifest) { m.Blocks[0].ExpiredFor = -1 },
		"index size": func(m *Manifest) {
			m.Blocks[0].IndexBytes = m.Blocks[0].SizeBytes + 1
		},
	} {
		m := fullManifest()
		change(m)
		_, err = Decode(encode(t, m))
		require.ErrorContains(t, err, want)
	}
	for want, lost := range map[string][]LostRange{
		"is empty":     {{MinTime: 5, MaxTime: 5}},
		"out of order": {{MinTime: 5, MaxTime: 9}, {MinTime: 4, MaxTime: 9}},
	} {
		m := testManifest()
		m.Lost = lost
		_, err = Decode(encode(t, m))
		require.ErrorContains(t, err, want)
	}
}

func TestVersionKeys(t *testing.T) {
	require.Equal(t, "acme/duramen/manifest/00000000000000000042", Key("acme", 42))
	for _, version := range []uint64{1, 42, 1<<64 - 1} {
		got, ok := ParseKey("acme", Key("acme", version))
		require.True(t, ok)
		require.Equal(t, version, got)
	}
	for _, name := range []string{
		"", "1", "00000000000000000000", "0000000000000000000x", "99999999999999999999", "00000000000000000001/",
		"+0000000000000000001",
	} {
		_, ok := ParseKey("acme", Prefix("acme")+name)
		require.False(t, ok, name)
	}
}

func FuzzDecode(f *testing.F) {
	data, err := Encode(testManifest())
	require.NoError(f, err)
	f.Add(data)
	f.Add(data[:len(data)/2])
	data, err = Encode(fullManifest())
	require.NoError(f, err)
	f.Add(data)
	for _, name := range []string{"testdata/format1", "testdata/format2", "testdata/format3"} {
		old, err := os.ReadFile(name)
		require.NoError(f, err)
		f.Add(old)
	}
	f.Add([]byte("duramen-manifest 1 crc32c=00000000 bytes=0\n"))
	f.Add(append(header(formatVersion, []byte(`{}`)), `{}`...))
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := Decode(data)
		if err != nil {
			require.Equal(t, errkind.Corrupt, errkind.Of(err))
			// Retry the payload with a valid header, so that the fuzzer gets past the checksum.
			payload := data[bytes.IndexByte(data, '\n')+1:]
			if m, err = Decode(append(header(formatVersion, payload), payload...)); err != nil {
				require.Equal(t, errkind.Corrupt, errkind.Of(err))
				return
			}
		}
		require.NoError(t, m.validate())
		again, err := Decode(encode(t, m))
		require.NoError(t, err)
		require.Equal(t, m, again)
	})
}
