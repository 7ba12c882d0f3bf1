# Sidekiq with plain and scheduled jobs. The pace is that of steps.py.
require "sidekiq"

TAG = ENV.fetch("KVORUM_TAG")
# After its usual time-out of 5 s, the client would send a job again to a server on a busy machine.
OPTIONS = { namespace: (TAG unless TAG.empty?), network_timeout: 120 }.compact
Redis.silence_deprecations = true
Sidekiq.logger.level = Logger::WARN
Sidekiq.configure_client { |config| config.redis = OPTIONS }
Sidekiq.configure_server { |config| config.redis = OPTIONS }

class Job
  include Sidekiq::Worker

  def perform(number) = File.write("done", "#{number}\n", mode: "a")
end

if $PROGRAM_NAME == __FILE__
  require "sidekiq/scheduled"
  left = 10
  (0..).each do |number|
    is_paced = $stdin.read(1)
    is_over = File.exist?("stop")
    begin
      # A paced run waits for its jobs, and the worker is slow to find scheduled ones.
      is_paced || number.even? ? Job.perform_async(number) : Job.perform_in(0.01, number)
      File.write("accepted", "#{number}\n", mode: "a")
    rescue Redis::BaseError => error
      raise if is_over || !File.exist?("faults")
      puts "step #{number}: #{error}"
    end
    sleep 0.02
    break if is_over && (left -= 1).zero?
  end
  # The worker would look for due jobs only after ten seconds.
  Sidekiq::Scheduled::Enq.new.enqueue_jobs
end
