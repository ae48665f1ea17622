# frozen_string_literal: true

# The example for Ruby in docs/drivers.md. tests/src/clients/pools.rs describes input and output.
require 'pg'

DSN = ARGV[0]
WORKERS, FIRST_ID, PAUSE_MS = ARGV.drop(1).map(&:to_i)

# @param connection [PG::Connection, nil]
# @param row [Integer]
# @return [PG::Connection] the connection for the next write
def write(connection, row, deadline = Time.now + 60)
  connection ||= PG.connect(DSN)
  connection.exec_params('INSERT INTO t VALUES ($1) ON CONFLICT DO NOTHING', [row])
  connection
rescue PG::ConnectionBad, PG::UnableToSend, PG::ConnectionException, PG::OperatorIntervention, IOError
  raise if Time.now > deadline

  connection&.close
  connection = nil
  sleep 0.05
  retry
end

WORKERS.times do |worker|
  Thread.new do
    connection = nil
    (FIRST_ID + worker).step(by: WORKERS) do |row|
      connection = write(connection, row)
      $stdout.syswrite("#{worker} #{row}\n")
      sleep PAUSE_MS / 1000.0
    end
  end
end

$stdin.each_line do |seconds|
  write(nil, FIRST_ID).exec_params('SELECT pg_sleep($1)', [seconds.to_i])
  $stdout.syswrite("slept\n")
end
