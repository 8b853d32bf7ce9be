// Package hostile tests that one tenant's expensive queries cannot take down a server or starve
// other tenants. One tenant repeatedly sends very expensive queries to a real process, while
// another tenant sends small queries. The tests check peak memory, status codes and the small
// tenant's results, but not the results of the expensive queries. See package querier for the
// limits under test.
package hostile
