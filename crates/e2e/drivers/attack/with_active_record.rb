# frozen_string_literal: true

# Writes with ActiveRecord. The protocol is in src/attack/drivers/protocol.rs.

require "active_record"
require "pg"

TABLE = ARGV.fetch(0)

class Abandoned < StandardError
end

class Row < ActiveRecord::Base
  self.table_name = TABLE
end

class KeyedRow < ActiveRecord::Base
  self.table_name = "#{TABLE}_keyed"
end

def connect(host, port, timeout)
  ActiveRecord::Base.establish_connection(
    adapter: "postgresql", host: host, port: port, database: ENV.fetch("PGDATABASE"),
    connect_timeout: timeout, variables: { statement_timeout: "#{timeout}s" }
  )
  ActiveRecord::Base.connection.verify!
end

def insert(id, part, think_ms = 0)
  Row.create!(request: id, part: part)
  sleep(think_ms / 1000.0)
end

def work(action, id, think_ms)
  insert(id, 1)
  if action == "nested"
    Row.transaction(requires_new: true) { insert(id, 2) }
    Row.transaction(requires_new: true) do
      insert(id, 3, think_ms)
      raise ActiveRecord::Rollback
    end
    return
  end
  insert(id, 2, think_ms)
  raise Abandoned if action == "abandon"
end

def write(action, id, think_ms)
  case action
  when "prepared"
    Row.connection.exec_query("INSERT INTO #{TABLE} VALUES ($1, 1)", "SQL", [id], prepare: true)
  when "literal"
    Row.connection.execute("INSERT INTO #{TABLE} VALUES (#{id}, 1)")
  when "keyed"
    # `insert` adds ON CONFLICT DO NOTHING.
    KeyedRow.insert({ request: id, part: 1 })
  else
    Row.transaction do
      work(action, id, think_ms)
      puts "committing"
    end
  end
end

# The first error decides, because ActiveRecord follows a failed COMMIT with a ROLLBACK.
def sqlstate(error)
  error = error.cause while error.cause
  error.result&.error_field(PG::PG_DIAG_SQLSTATE) if error.is_a?(PG::Error)
end

$stdout.sync = true
puts "ok"
$stdin.each_line do |line|
  action, *words = line.split
  if action == "connect"
    connect(*words)
  else
    write(action, Integer(words[0]), Integer(words[1]))
  end
  puts "ok"
rescue Abandoned
  puts "abandoned"
rescue ActiveRecord::ActiveRecordError, PG::Error => e
  puts "error #{sqlstate(e) || '-'} #{e.message.inspect}"
end
