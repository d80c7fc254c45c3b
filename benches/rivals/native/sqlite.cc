// SPDX-License-Identifier: Apache-2.0
// SQLite as a key-value store.
//
// Owns      one connection that writes, and one for each thread that reads.
// Holds     writers queue on a mutex, which is faster than SQLite's sleeping busy handler.
// Never     turns a sync off.

#include <sqlite3.h>

#include "worker.h"

constexpr int BUSY_TIMEOUT_MS = 10'000;
// SQLite lowers it to the limit of its build.
constexpr size_t MAP_BYTES = size_t{64} << 30;

struct Connection {
    sqlite3* db;
    sqlite3_stmt *begin, *begin_read, *put, *remove, *commit, *get, *scan;

    Connection(const std::string& path, size_t cache_bytes, bool is_large) {
        const int flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE | SQLITE_OPEN_NOMUTEX;
        check(sqlite3_open_v2(path.c_str(), &db, flags, nullptr));
        check(sqlite3_busy_timeout(db, BUSY_TIMEOUT_MS));
        execute("PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL");
        execute("PRAGMA cache_size=-" + std::to_string(cache_bytes >> 10));
        // A page fault reads ahead, and SQLite has no setting against that.
        execute("PRAGMA mmap_size=" + std::to_string(is_large ? 0 : MAP_BYTES));
        execute("CREATE TABLE IF NOT EXISTS kv (k BLOB PRIMARY KEY, v BLOB NOT NULL) WITHOUT ROWID");
        begin = prepare("BEGIN IMMEDIATE");
        begin_read = prepare("BEGIN");
        put = prepare("INSERT INTO kv VALUES (?1, ?2) ON CONFLICT (k) DO UPDATE SET v = ?2");
        remove = prepare("DELETE FROM kv WHERE k = ?1");
        commit = prepare("COMMIT");
        get = prepare("SELECT v FROM kv WHERE k = ?1");
        scan = prepare("SELECT k, v FROM kv WHERE k >= ?1 ORDER BY k");
    }

    ~Connection() {
        for (auto statement : {begin, begin_read, put, remove, commit, get, scan}) sqlite3_finalize(statement);
        check(sqlite3_close(db));
    }

    // Binds the arguments, and calls `see` for at most `limit` rows. Returns their number.
    size_t query(sqlite3_stmt* statement, std::initializer_list<Bytes> arguments, size_t limit, auto see) {
        int index = 1;
        for (Bytes bytes : arguments) {
            check(sqlite3_bind_blob(statement, index, bytes.data(), bytes.size(), SQLITE_STATIC));
            index++;
        }
        size_t rows = 0;
        for (; rows < limit && sqlite3_step(statement) == SQLITE_ROW; rows++) see(statement);
        // This returns the error of a failed step.
        check(sqlite3_reset(statement));
        return rows;
    }

    void run(sqlite3_stmt* statement, std::initializer_list<Bytes> arguments = {}) {
        query(statement, arguments, 1, [](auto) {});
    }

    void execute(const std::string& sql) { check(sqlite3_exec(db, sql.c_str(), nullptr, nullptr, nullptr)); }

    sqlite3_stmt* prepare(const char* sql) {
        sqlite3_stmt* statement;
        check(sqlite3_prepare_v3(db, sql, -1, SQLITE_PREPARE_PERSISTENT, &statement, nullptr));
        return statement;
    }

    void check(int code) {
        if (code != SQLITE_OK) require(false, sqlite3_errmsg(db));
    }
};

class Sqlite {
public:
    static std::string settings() {
        return std::string("SQLite ") + sqlite3_libversion() +
               ", WAL, synchronous=FULL, WITHOUT ROWID, prepared statements, a connection for each reader, "
               "cache, mmap except when large";
    }

    Sqlite(const std::string& dir, size_t cache_bytes, bool is_large)
        : writer(dir + "/db", cache_bytes / 2, is_large) {
        for (auto& reader : readers) {
            reader = std::make_unique<Connection>(dir + "/db", cache_bytes / 2 / THREADS_MAX, is_large);
        }
    }

    void commit(const Batch& batch) {
        std::lock_guard guard(writer_lock);
        writer.run(writer.begin);
        for (const auto& [key, value] : batch) {
            if (value) {
                writer.run(writer.put, {key.bytes(), *value});
            } else {
                writer.run(writer.remove, {key.bytes()});
            }
        }
        writer.run(writer.commit);
    }

    void get(size_t thread, std::span<const Key> keys, auto see) {
        Connection& reader = *readers[thread];
        if (keys.size() > 1) reader.run(reader.begin_read);
        for (const Key& key : keys) {
            const auto see_row = [&](auto row) { see(key.bytes(), column(row, 0)); };
            require(reader.query(reader.get, {key.bytes()}, 1, see_row) == 1, "a key is missing");
        }
        if (keys.size() > 1) reader.run(reader.commit);
    }

    void scan(size_t thread, Bytes from, size_t limit, auto see) {
        Connection& reader = *readers[thread];
        reader.query(reader.scan, {from}, limit, [&](auto row) { see(column(row, 0), column(row, 1)); });
    }

    void compact() {}

private:
    std::mutex writer_lock;
    Connection writer;
    std::unique_ptr<Connection> readers[THREADS_MAX];

    static Bytes column(sqlite3_stmt* row, int index) {
        const auto data = static_cast<const char*>(sqlite3_column_blob(row, index));
        return Bytes(data, sqlite3_column_bytes(row, index));
    }
};

int main(int argc, char** argv) {
    // The statistics take a global lock for each allocation.
    sqlite3_config(SQLITE_CONFIG_MEMSTATUS, 0);
    return Worker<Sqlite>().main(argc, argv);
}
